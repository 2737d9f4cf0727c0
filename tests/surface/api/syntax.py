"""Writes the types and signatures of rustdoc JSON in Rust syntax, without parameter names."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

Json = Any


def variant(value: Json) -> tuple[str, Json]:
    """Return the tag and the content of a serialized Rust enum."""
    if isinstance(value, str):
        return value, None
    [(tag, content)] = value.items()
    return tag, content


def angled(parts: Iterable[str]) -> str:
    """Format a list in angle brackets, unless it is empty."""
    joined = ", ".join(parts)
    return f"<{joined}>" if joined else ""


@dataclass(frozen=True)
class Syntax:
    """A printer for the types that occur in one crate."""

    name_of: Callable[[Json], str]
    """The name to print for a reference to an item."""
    self_type: str = "Self"

    def type(self, value: Json) -> str:
        """Format a type."""
        tag, it = variant(value)
        match tag:
            case "resolved_path":
                return self.path(it)
            case "generic" | "primitive":
                return self.self_type if it == "Self" else str(it)
            case "tuple":
                return f"({self.types(it)}{',' if len(it) == 1 else ''})"
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "borrowed_ref":
                lifetime = f"{it['lifetime']} " if it["lifetime"] else ""
                return f"&{lifetime}{'mut ' if it['is_mutable'] else ''}{self.type(it['type'])}"
            case "raw_pointer":
                return f"*{'mut' if it['is_mutable'] else 'const'} {self.type(it['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(it)}"
            case "dyn_trait":
                traits = sorted(self.path(each["trait"]) for each in it["traits"])
                return "dyn " + " + ".join(filter(None, [*traits, it["lifetime"]]))
            case "function_pointer":
                return self.function(it)
            case "qualified_path":
                return f"{self.type(it['self_type'])}::{it['name']}{self.arguments(it['args'])}"
        raise ValueError(f"unknown kind of type in rustdoc JSON: {value}")

    def types(self, values: Iterable[Json]) -> str:
        """Format a list of types."""
        return ", ".join(map(self.type, values))

    def path(self, path: Json) -> str:
        """Format a named type or trait with its arguments."""
        return self.name_of(path) + self.arguments(path["args"])

    def arguments(self, value: Json) -> str:
        """Format generic arguments."""
        if value is None:
            return ""
        tag, it = variant(value)
        if tag == "parenthesized":
            return f"({self.types(it['inputs'])}){self.result(it['output'])}"
        parts = [self.term(argument) for argument in it["args"]]
        for constraint in it["constraints"]:
            kind, binding = variant(constraint["binding"])
            text = f" = {self.term(binding)}" if kind == "equality" else f": {self.bounds(binding)}"
            parts.append(constraint["name"] + text)
        return angled(parts)

    def term(self, value: Json) -> str:
        """Format a type, lifetime or constant."""
        tag, it = variant(value)
        return self.type(it) if tag == "type" else str(it if tag == "lifetime" else it["expr"])

    def bounds(self, values: Iterable[Json]) -> str:
        """Format bounds, in sorted order."""
        parts = []
        for tag, it in map(variant, values):
            if tag == "trait_bound":
                parts.append(("?" if it["modifier"] == "maybe" else "") + self.path(it["trait"]))
            else:
                parts.append(it if tag == "outlives" else f"use{angled(variant(x)[1] for x in it)}")
        return " + ".join(sorted(parts))

    def generics(self, value: Json) -> str:
        """Format the parameters and then all bounds, whether inline or in a `where` clause."""
        names, clauses = [], []
        for parameter in value["params"]:
            name, (tag, it) = parameter["name"], variant(parameter["kind"])
            if tag == "const":
                names.append(f"const {name}: {self.type(it['type'])}")
            elif tag == "lifetime":
                names.append(name)
                clauses += [f"{name}: {other}" for other in it["outlives"]]
            elif not it["is_synthetic"]:
                names.append(f"{name} = {self.type(it['default'])}" if it["default"] else name)
                clauses += [f"{name}: {self.bounds([bound])}" for bound in it["bounds"]]
        for tag, it in map(variant, value["where_predicates"]):
            if tag == "lifetime_predicate":
                clauses += [f"{it['lifetime']}: {other}" for other in it["outlives"]]
            else:
                clauses += [f"{self.type(it['type'])}: {self.bounds([b])}" for b in it["bounds"]]
        return angled(names + sorted(clauses))

    def result(self, value: Json) -> str:
        """Format an optional return type."""
        return f" -> {self.type(value)}" if value else ""

    def function(self, it: Json) -> str:
        """Format the signature of a function or function pointer."""
        prefix = "".join(f"{word} " for word in ("async", "unsafe") if it["header"][f"is_{word}"])
        generics = self.generics(it["generics"]) if "generics" in it else ""
        inputs = ", ".join(
            ("self: " if name == "self" else "") + self.type(kind)
            for name, kind in it["sig"]["inputs"]
        )
        return f"{prefix}fn{generics}({inputs}){self.result(it['sig']['output'])}"
