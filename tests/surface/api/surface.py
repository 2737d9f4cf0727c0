"""Reduces the rustdoc JSON of a workspace to one line per public declaration."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import accumulate
from pathlib import Path

from listing import REQUIRES, UNNAMED, Line
from syntax import Json, Syntax, variant

Key = tuple[str, str]
"""The namespace of an item, and a path to it."""

HIDDEN = "is hidden"
"""A fact that only selects lines, and is not listed."""
VALUES = ("function", "constant", "static")
# The compiler derives these from private fields, and callers cannot name or rarely need them.
IGNORED_TRAITS = (
    "Freeze",
    "RefUnwindSafe",
    "StructuralPartialEq",
    "TrivialClone",
    "UnsafeUnpin",
    "UnwindSafe",
)


def namespace(kind: str) -> str:
    """Return the Rust namespace of a kind of item."""
    return "value" if kind in VALUES else "macro" if kind == "macro" else "type"


@dataclass(frozen=True)
class Crate:
    """The rustdoc JSON of one crate."""

    json: Json

    def item(self, number: int | None) -> Json:
        """None for a private item or an item of another crate."""
        return self.json["index"].get(str(number))

    def items(self, numbers: list[int | None]) -> list[Json]:
        """Return the public ones of these items."""
        return [item for item in map(self.item, numbers) if item]

    def definition(self, number: int) -> Key | None:
        """Where an item is defined, which identifies it across crates."""
        if summary := self.json["paths"].get(str(number)):
            return namespace(summary["kind"]), "::".join(summary["path"])
        # A private module has no path, but a glob can export its items.
        if (item := self.item(number)) and "module" in item["inner"]:
            return "type", f"{self.item(self.json['root'])['name']}::{number}"
        return None


class Surface:
    """The public paths of a workspace, with re-exports resolved across its crates."""

    def __init__(self, documents: dict[str, Json], roots: list[str]) -> None:
        self.crates = [Crate(document) for document in documents.values()]
        self.items: dict[Key, tuple[Crate, Json]] = {}
        for crate in self.crates:
            for item in crate.json["index"].values():
                if item["crate_id"] == 0 and (definition := crate.definition(item["id"])):
                    self.items[definition] = crate, item
        self.paths: dict[Key, Key] = {}
        """The definition behind each public path."""
        self.hidden: set[str] = set()
        """The paths of the `#[doc(hidden)]` members of modules."""
        for name in roots:
            self.add(name, ("type", name), ())

    def add(self, path: str, definition: Key, parents: tuple[Key, ...]) -> None:
        """Record a public path and all paths below it."""
        self.paths[definition[0], path] = definition
        if definition in self.items:
            crate, item = self.items[definition]
            children = crate.items(item["inner"].get("module", {}).get("items", []))
            for child in filter(is_hidden, children):
                self.hidden.add(f"{path}::{child['inner'].get('use', child)['name']}")
        if definition not in parents:
            for (_, name), child in self.exports(definition, ()).items():
                self.add(f"{path}::{name}", child, (*parents, definition))

    def exports(self, module: Key, importers: tuple[Key, ...]) -> dict[Key, Key]:
        """Return the public names of a module. A glob import never replaces another name."""
        if module not in self.items or module in importers:
            return {}
        crate, item = self.items[module]
        named: dict[Key, Key] = {}
        globbed: dict[Key, Key] = {}
        for child in crate.items(item["inner"].get("module", {}).get("items", [])):
            use = child["inner"].get("use")
            definition = crate.definition((use or child)["id"])
            if definition is None:
                if use:
                    raise ValueError(f"cannot resolve `pub use {use['source']}` in {module[1]}")
            elif use and use["is_glob"]:
                globbed |= self.exports(definition, (*importers, module))
            else:
                named[definition[0], (use or child)["name"]] = definition
        return globbed | named

    def names(self, release: set[Line]) -> dict[Key, str]:
        """One public path for each definition: the shortest that the release has, if any."""
        released = {subject for subject, _ in release}

        def rank(path: Key) -> tuple[bool, int, str]:
            return path[1] not in released, path[1].count("::"), path[1]

        return {self.paths[path]: path[1] for path in sorted(self.paths, key=rank, reverse=True)}

    def lines(self, release: set[Line]) -> set[Line]:
        """List all declarations. The members of a type appear once, under its name in `release`.

        A `#[doc(hidden)]` item is internal, unless `release` has it.
        """
        names = self.names(release)
        lines: set[Line] = set()
        for (_, path), definition in self.paths.items():
            if definition not in self.items:
                lines.add((path, definition[1]))
                continue
            crate, item = self.items[definition]
            if "module" in item["inner"]:
                lines.add((path, "module"))
            elif definition[0] == "type" and path != names[definition]:
                lines.add((path, names[definition]))
            else:
                lines.update(declarations(crate, self.syntax(crate, names), path, item))
        for crate in self.crates:
            for item in crate.json["index"].values():
                if block := item["inner"].get("impl"):
                    lines.update(implementation(crate, self.syntax(crate, names), block))
        markers = {line for line in lines if line[1].startswith(HIDDEN)}
        hidden = self.hidden | {subject for subject, _ in markers}
        internal = hidden - {subject for subject, _ in release} | {UNNAMED.removesuffix("::")}
        public = {line for line in lines - markers if internal.isdisjoint(prefixes(line[0]))}
        return set(self.with_unnamed_types(public, names))

    def with_unnamed_types(self, lines: set[Line], names: dict[Key, str]) -> Iterator[Line]:
        """Yield `lines`, and the fields and variants of the types without a path that they use."""

        def shorten(text: str) -> str:
            return re.sub(rf"\b{UNNAMED}(?:[a-z0-9_]+::)+(?=[A-Z])", UNNAMED, text)

        pending, listed = list(lines), set[str]()
        while pending:
            subject, fact = pending.pop()
            yield shorten(subject), shorten(fact)
            for path in set(re.findall(rf"\b{UNNAMED}(\w+(?:::\w+)*)", fact)) - listed:
                listed.add(path)
                if ("type", path) in self.items:
                    crate, item = self.items["type", path]
                    found = declarations(crate, self.syntax(crate, names), UNNAMED + path, item)
                    pending += (line for line in found if line[1] != HIDDEN)

    def syntax(self, crate: Crate, names: dict[Key, str]) -> Syntax:
        """Return a printer that refers to types by their entries in `names`."""

        def name_of(reference: Json) -> str:
            definition = crate.definition(reference["id"]) or ("type", reference["path"])
            # A type without a public path can move freely within the workspace.
            is_ours = ("type", definition[1].split("::")[0]) in self.items
            return names.get(definition, UNNAMED + definition[1]) if is_ours else definition[1]

        return Syntax(name_of)


def prefixes(subject: str) -> Iterator[str]:
    """Yield a subject, the paths that occur in it, and their parents."""
    yield subject
    for path in re.findall(r"[\w:']+", subject):
        yield from accumulate(path.split("::"), "{}::{}".format)


def is_hidden(item: Json) -> bool:
    """Whether an item is `#[doc(hidden)]`."""
    return {"other": "#[doc(hidden)]"} in item["attrs"]


def is_generated(item: Json) -> bool:
    """Whether a build script wrote the item, as prost does for the protocol."""
    source = Path(item["span"]["filename"])
    return source.is_absolute() and source.parent.name == "out"


def has_default(member: Json) -> bool:
    """Whether an implementation of a trait can omit this member."""
    kind, it = variant(member["inner"])
    return bool(it[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]])


def name_list(items: list[Json]) -> str:
    """Format the names of items, in sorted order."""
    return " ".join(sorted(item["name"] for item in items))


def declarations(crate: Crate, syntax: Syntax, path: str, item: Json) -> Iterator[Line]:
    """Yield the lines of an item and of its fields, variants or trait members."""
    kind, it = variant(item["inner"])
    members: list[int | None] = []
    if is_hidden(item):
        yield path, HIDDEN
    match kind:
        case "function":
            yield path, syntax.function(it)
            if it["header"]["is_const"]:
                yield path, "is const"
        case "constant" | "static" | "assoc_const":
            yield path, f"{kind} {syntax.type(it['type'])}"
        case "struct_field":
            yield path, f"field {syntax.type(it)}"
        case "type_alias":
            yield path, f"type{syntax.generics(it['generics'])} = {syntax.type(it['type'])}"
        case "assoc_type":
            yield path, f"type: {syntax.bounds(it['bounds'])}{syntax.result(it['type'])}"
        case "struct" | "variant":
            shape, fields = variant(it["kind"])
            members = fields["fields"] if isinstance(fields, dict) else fields or []
            yield path, kind + (syntax.generics(it["generics"]) if kind == "struct" else "")
            is_private = fields["has_stripped_fields"] if isinstance(fields, dict) else False
            if not is_private and None not in members and "non_exhaustive" not in item["attrs"]:
                required = "" if is_generated(item) else f" {{{name_list(crate.items(members))}}}"
                yield path, f"has a {shape} literal{required}"
        case "enum":
            members = it["variants"]
            yield path, f"enum{syntax.generics(it['generics'])}"
            if "non_exhaustive" not in item["attrs"] and not is_generated(item):
                yield path, f"a match requires: {name_list(crate.items(members))}"
        case "trait":
            members = it["items"]
            yield path, f"trait{syntax.generics(it['generics'])}: {syntax.bounds(it['bounds'])}"
            if it["is_dyn_compatible"]:
                yield path, "is dyn compatible"
            if not is_generated(item):
                abstract = [member for member in crate.items(members) if not has_default(member)]
                yield path, f"{REQUIRES} {name_list(abstract)}".strip()
        case "macro":
            yield path, "macro"
        case _:
            raise ValueError(f"{path}: unknown kind of item in rustdoc JSON: {kind}")
    for member in crate.items(members):
        yield from declarations(crate, syntax, f"{path}::{member['name']}", member)


def implementation(crate: Crate, syntax: Syntax, block: Json) -> Iterator[Line]:
    """Yield the public methods of an inherent block, or a trait implementation with its types."""
    if block["blanket_impl"] or block["is_negative"]:
        return
    owner, members = syntax.type(block["for"]), crate.items(block["items"])
    syntax = replace(syntax, self_type=owner)
    generics = syntax.generics(block["generics"])
    if block["trait"]:
        if block["trait"]["path"].split("::")[-1] in IGNORED_TRAITS:
            return
        owner = f"<{owner} as {syntax.path(block['trait'])}>"
        members = [member for member in members if "assoc_type" in member["inner"]]
    lines = [(owner, "is implemented")] if block["trait"] else []
    for member in members:
        lines += declarations(crate, syntax, f"{owner}::{member['name']}", member)
    for subject, declaration in lines:
        yield subject, f"{declaration}, in impl{generics}" if generics else declaration
