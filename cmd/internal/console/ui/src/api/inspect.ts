// The member's routes below /v1/inspect. Keys, values and the names of locks, queues, topics and cursors are base64.
import type { Phrase } from '../lib/i18n'
import { fromBase64 } from '../lib/text'
import { get, type Query } from './http'

export type Head = { rev: number; newest_rev: number; oldest_rev: number; stale?: boolean; missing?: Phrase[] }
type Paged = Head & { count: number; next?: string }

export type Write = { time: string; how: string; user?: string; address?: string; member?: string }

export type Member = {
  id: string
  name: string
  leader: boolean
  learner: boolean
  reachable: boolean
  peer_urls: string[]
  client_urls: string[]
  version?: string
  release?: string
  started?: string
  term: number
  applied: number
  lag: number
  used_bytes: number
  watchers: number
  sync_ms: number
}

export type ProblemKind =
  | 'service_down'
  | 'service_degraded'
  | 'service_vanished'
  | 'service_failed_over'
  | 'host_lost'
  | 'agent_stuck'
  | 'link_stale'
  | 'dead_letters'
  | 'subscriber_failing'
  | 'config_stuck'
  | 'config_deleted'
  | 'config_rejected'
  | 'config_abandoned'
  | 'quota'
  | 'cluster'
  | 'certificate'
  | 'backup_late'
  | 'backup_unverified'

export type Problem = {
  id: string
  kind: ProblemKind
  severity: 'critical' | 'warning'
  since?: string
  since_at_least?: boolean
  problem: Phrase
  cause?: Phrase
  remedy?: Phrase
  service?: string
  services?: string[]
  node?: string
  nodes?: string[]
  member?: string
  dc?: string
  queue?: string
  topic?: string
  cursor?: string
  seq?: number
  prefix?: string
  key?: string
}

export type SettingReader = {
  rank: number
  host: string
  program: string
  uses: 'stored' | 'offered' | 'earlier' | 'unreturned' | 'none' | 'unknown'
  summary: Phrase
  notes?: Phrase[]
}

export type HostState = 'up' | 'suspect' | 'lost' | 'left' | 'unknown'

export type Host = {
  name: string
  state: HostState
  silent?: boolean
  recorded: boolean
  malformed?: string
  started?: string
  more_services?: number
  address?: string
  release?: string
  since?: string
  last_contact?: string
  stopped?: string
  revoked?: string
  services?: string[]
  instances: number
  serving: number
  problems?: { part: string; text: string; since?: string }[]
  override?: { admin?: string; by?: string; reason?: string; until?: string }
}

export type WorkerCount = { count: number; serving: number }
export type HostInstance = { service: string; id: string; status: string; serving: boolean; worker?: boolean; output?: string }

export type Cluster = {
  summary: Phrase
  troubles: { problem: Phrase; remedy: Phrase }[]
  cluster_id: string
  member: string
  leader: string
  term: number
  rev: number
  keys: number
  leases: number
  used_bytes: number
  quota_bytes: number
  alarms: string[]
  members: Member[]
  missing: Phrase[]
}

type Samples = { member: string } & Record<'time' | 'requests' | 'writes' | 'sync_ms' | 'keys' | 'used_bytes' | 'watchers', number[]>

export type Version = { rev: number; deleted?: boolean; version?: number; size?: number; by?: Write }
export type Lease = { id: string; ttl: number; remaining?: number; suspect?: boolean; key_count: number; keys: string[]; writable: boolean }
export type Place = {
  key: string
  lease: string
  token: number
  item?: string
  value?: string
  mode?: 'read' | 'write'
  by?: Write
  since?: string
  since_at_least?: boolean
}
export type Lock = {
  name: string
  kind: 'lock' | 'election' | 'rwlock' | 'semaphore'
  limit?: number
  holder_count: number
  waiter_count: number
  holders: Place[]
  waiters: Place[]
}
export type Pause = { by?: string; reason?: string; since?: string }
export type Queue = { name: string; waiting_seconds?: number; paused?: Pause; holders: Place[]; waiters: Place[] } & Record<
  'ready' | 'claimed' | 'delayed' | 'dead' | 'consumers' | 'waiting',
  number
>
export type CursorFailure = { seq: number; attempts: number; error: string; since: string }
export type TopicCursor = { name: string; seq: number; lag: number; failure?: CursorFailure }
export type Topic = { name: string; messages: number; bytes: number; last: number; cursor_count: number; cursors: TopicCursor[] }
export type Registration = {
  id: string
  owner?: string
  lease?: string
  ttl?: number
  remaining?: number
  checks: { id: string; status: string }[]
  output?: string
  since?: string
  by?: Write
}
type Answer = { name: string; type: string; rcode: string; truncated?: boolean; records: string[]; additional: string[] }
export type DiffLine = { op: ' ' | '+' | '-' | '@'; text: string }
export type Event = Phrase & {
  rev?: number
  time?: string
  level: 'info' | 'good' | 'warn' | 'bad'
  by?: Write
  notes: Phrase[]
  diff?: DiffLine[]
  diff_truncated?: boolean
}
type Explanation = Head & { summary: (Phrase & { cause?: Event })[]; events: Event[]; bounds: Phrase[] }
export type Usage = { name: string; other?: boolean } & Record<
  'requests' | 'writes' | 'bytes_in' | 'bytes_out' | 'keep_alives' | 'watches',
  number
>

export type Subject = 'service' | 'node' | 'key' | 'lock'

type Answers = Record<`explain/${Subject}`, Explanation> & {
  overview: Cluster
  problems: Paged & {
    summary: Phrase
    problems: Problem[]
    restricted?: boolean
    hidden_critical?: number
    advice?: { problem: Phrase; remedy: Phrase }[]
  }
  hosts: Paged & { counts: Record<HostState, number>; silent?: number; hosts: Host[]; workers?: Record<string, WorkerCount> }
  host: Head & { host: Host; instances: HostInstance[] }
  events: { events: HistoryEvent[]; next?: string; restricted?: boolean; stale?: boolean; missing: Phrase[] }
  samples: Samples
  revision: Head & { time?: string }
  keys: Paged & { entries: { key: string; folder?: boolean; count?: number; size?: number }[] }
  deleted: Head & { entries: { key: string; deleted_rev: number; by?: Write }[]; next?: string }
  deletion: Head & { deleted_rev?: number; by?: Write }
  history: Head & { versions: Version[]; next_rev?: number }
  leases: Paged & { leases: Lease[] }
  locks: Paged & { locks: Lock[] }
  queues: Paged & { queues: Queue[] }
  items: Head & { ready: number; delayed: number; claimed: number; paused?: Pause; items: QueueItem[]; next?: string }
  topics: Paged & { topics: Topic[] }
  messages: Head & { count: number; messages: TopicMessage[]; next?: number; missing: Phrase[] }
  service: Head & { instances: Registration[] }
  config: Head & { count: number; readers: SettingReader[]; rollout?: { state: string; summary: Phrase } }
  dns: { server: string; answers: Answer[]; filtered?: boolean }
  holders: { holders: RoleHolder[]; more: boolean }
  may: { allowed: boolean; why: Phrase }
  top: { seconds: number; total: Usage; users: Usage[]; clients: Usage[]; prefixes: Usage[]; missing: Phrase[] }
}

/** The beginning of a value, in base64. If the value is longer, the key holds all of it. */
export type Payload = { value?: string; size: number; key?: string }
export type TopicMessage = Payload & { seq: number; rev: number; time?: string }
export type QueueItem = Payload & {
  id: string
  priority: number
  attempts: number
  reason?: string
  put?: string
  remaining?: number
  malformed?: boolean
}

export type HistoryEvent = {
  time: string
  id: string
  kind: 'incident' | 'change' | 'access' | 'member' | 'host' | 'export' | 'login' | 'refusal'
  action: string
  detail?: string
  user?: string
  from?: string
  automatic?: boolean
  count?: number
  severity?: 'critical' | 'warning'
  state?: 'ongoing' | 'ended' | 'interrupted'
  seconds?: number
}

export type RoleHolder = {
  kind: 'user' | 'identity' | 'group' | 'token'
  name: string
  roles?: string[]
  local_roles?: string[]
  unix_users?: { name: string; roles?: string[]; services?: string[] }[]
  group?: string
  for?: 'member' | 'agent' | 'link' | 'client'
  services?: string[]
}

export const inspect = <R extends keyof Answers>(route: R, query: Query, signal?: AbortSignal) =>
  get<Answers[R]>(`/v1/inspect/${route}`, query, signal)

/** The next page that has entries. The member bounds the work of one request, so empty pages may come before it. */
export async function listKeys<R extends 'keys' | 'deleted'>(route: R, query: Query, from: string | undefined, signal: AbortSignal) {
  for (;;) {
    const page = await inspect(route, { ...query, from: fromBase64(from) }, signal)
    if (page.entries.length || !page.next) return page
    from = page.next
  }
}
