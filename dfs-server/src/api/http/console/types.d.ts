// The documents of the HTTP API, as far as the console reads them, and the console's shared types.
// `path` is for display. `url_path` is percent-encoded and identifies a file exactly.

/** What a view needs in order to render. */
export interface Context {
  identity: Identity;
  /** The percent-encoded directory of the route. */
  directory: string;
  /** Aborted when the user leaves the view. */
  signal: AbortSignal;
}

export interface Identity {
  secured: boolean;
  name: string | null;
  uid: number;
  user: string;
  admin: boolean;
  /** Overrides file permissions, as root does. An administrator may lack this. */
  privileged: boolean;
  read_only: boolean;
  /** False if the server has no history, or the link shows only present files. */
  history: boolean;
}

export interface Located {
  path: string;
  url_path: string;
}

/** The attributes are absent if the user may list the directory but not search it. */
export interface FileNode extends Located {
  kind?: string;
  size?: number;
  mtime?: string;
  etag?: string;
  target?: string;
  uid?: number;
  gid?: number;
  /** Null, like every name of an account, if the server has none. */
  user?: string | null;
  group?: string | null;
}

/** A row of a listing, with precomputed keys for sorting and searching. */
export interface Entry {
  node: FileNode;
  /** The path relative to the listed directory. */
  name: string;
  searchKey: string;
  isDirectory: boolean;
  size: number;
  time: number;
}

export interface Order {
  key: "name" | "size" | "time";
  descending: boolean;
}

export interface Version extends FileNode {
  id: string;
  source: string;
}

export interface TrashEntry extends Located {
  id: string;
  kind: string;
  time: string;
  remover: number;
  remover_name: string | null;
  owner: number;
  owner_name: string | null;
  bytes: number;
  entries: number;
}

/** What a purge would delete. */
export interface Purge {
  entries: number;
  bytes: number;
  owners: { uid: number; user: string | null; entries: number; bytes: number }[];
}

export interface Snapshot extends Located {
  name: string;
  time: string;
  creator: number;
  creator_name: string | null;
  scheduled: boolean;
  removed: boolean;
  expires: string | null;
}

export type RestoreSource =
  { version: string } | { snapshot: string } | { trash: true; id: string };

export interface RestoreResult {
  restored: number;
  removed: number;
  skipped: number;
  skipped_paths: string[];
  undo_snapshot: string | null;
  left_in_trash: number;
  /** A part of `skipped`. */
  left_of_others: number;
  purged: number;
  without_owner: number;
  without_permissions: number;
}

export interface Usage extends Located {
  bytes: number;
  files: number;
  closed: boolean;
}

export interface Quota {
  kind: "directory" | "user" | "group";
  path: string | null;
  url_path: string | null;
  id: number | null;
  name: string | null;
  used_bytes: number;
  used_inodes: number;
  bytes: number | null;
  inodes: number | null;
}

export interface Status {
  version: string;
  up_ms: number;
  total_bytes: number;
  available_bytes: number;
  inodes: number;
}

export interface Check {
  check: string;
  ok: boolean;
  warning: boolean;
  found: string;
  hint: string | null;
  paths: string[];
}

export interface Store {
  address: string;
  group: string;
  state: string;
  copies: number;
  stored_bytes: number;
  free_bytes: number;
}

export interface Rebalance {
  state: string;
  reason: string | null;
  moved_bytes: number;
  remaining_bytes: number;
}

export interface Cluster {
  stores: Store[];
  absent: string[];
  maintenance: { address: string }[];
  planned: number;
  replicas: number;
  missing: number;
  leader: string;
  rebalance: Rebalance | null;
}

export interface Session {
  session: number;
  client: string;
  state: string;
  promises: number;
}

export interface Lease {
  inode: number;
  session: number;
  client: string | null;
  access: string;
  state: string;
  waiters: number;
}

export interface Lock {
  inode: number;
  path: string | null;
  client: string;
  access: string;
  kind: string;
  /** Null for a persistent lock. */
  pid: number | null;
  first_byte: number;
  /** 2^63 - 1 if the range extends to the end of the file. */
  last_byte: number;
  waiting_ms: number | null;
}

export interface Member {
  name: string;
  user: string;
  /** The server's name for `user`; null for a trusted machine or a server. */
  account: string | null;
  path: string;
  history: boolean;
  root: boolean;
  read_only: boolean;
  admin: boolean;
  store: boolean;
  invited: boolean;
  token: boolean;
  /** Seconds since 1970. */
  until: number;
}
