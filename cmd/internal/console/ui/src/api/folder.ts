// The member's routes that undo, export and import a folder.
import { ctl } from '../lib/ctl'
import { size } from '../lib/format'
import { t } from '../lib/i18n'
import { type Key, keyBytes } from '../lib/text'
import { call, noAnswer, send, withQuery } from './http'
import type { DiffLine } from './inspect'
import { write } from './write'

export type Job = { folder: Key } & (
  { kind: 'undo'; to: string; until?: string } | { kind: 'import'; file: File; prune: boolean; move: boolean }
)

export type Counts = { created: number; changed: number; deleted: number }

/** Why the member refused or stopped: a phrase whose English text is in `error`. */
export type Reason = { kind: string; args: Record<string, string>; error: string }

export type Change = {
  action: 'create' | 'change' | 'delete'
  key: string
  diff: DiffLine[]
  truncated?: boolean
  old_flags?: string
  new_flags?: string
}

export type Skipped = { reason: string; count: number; examples: string[] }
export type Warning = { kind: string; count: number; examples?: string[] }

export type Preview = Counts & {
  revision: number
  unchanged: number
  transactions: number
  changes: Change[]
  omitted: number
  skipped: Skipped[]
  warnings: Warning[]
  refusal?: Reason
  to?: number
  time?: string
  as_of?: string
  repeated?: boolean
}

export type Outcome = Counts & {
  remaining: number
  unknown: number
  reverse_revision: number
  reverse_until: number
  overtaken?: Skipped[]
  stopped?: Reason
}

/** Longer than the member lets an upload and its work take. */
const patience = 120_000

/** The member's limit. A browser hides the refusal of an upload that is still under way, so the page checks the size too. */
const largestFile = 4 << 20

export const totalOf = ({ created, changed, deleted }: Counts) => created + changed + deleted

/** Returns the job that reverses an outcome. It keeps later changes, unless the revision of the last write is unknown. */
export const reverseOf = (folder: Key, { reverse_revision, reverse_until }: Outcome): Job => ({
  kind: 'undo',
  folder,
  to: String(reverse_revision),
  until: reverse_until ? String(reverse_until) : undefined,
})

/** Returns a run's outcome with revisions that also cover an earlier, partial run. */
export function including(earlier: Outcome | undefined, outcome: Outcome): Outcome {
  if (!earlier?.reverse_revision) return outcome
  const { reverse_until } = outcome.reverse_revision ? outcome : earlier
  return { ...outcome, reverse_revision: earlier.reverse_revision, reverse_until }
}

/** Copies a chosen file into memory, so that saving it again cannot change what was previewed. */
export async function holdFile(file: File) {
  if (file.size > largestFile)
    throw new Error(t('The console imports files of up to {size}. Use muster ctl import for this file.', { size: size(largestFile) }))
  const bytes = await file.arrayBuffer().catch(() => {
    throw new Error(t('The file cannot be read. If it has changed, choose it again.'))
  })
  return new File([bytes], file.name)
}

const queryOf = (job: Job) => ({
  prefix: keyBytes(job.folder),
  ...(job.kind === 'undo' ? { to: job.to, until: job.until } : { prune: job.prune, move: job.move }),
})

const bodyOf = (job: Job) => (job.kind === 'import' ? job.file : undefined)

export const previewJob = (job: Job) =>
  call<Preview>('POST', withQuery(`/v1/console/${job.kind}/preview`, queryOf(job)), bodyOf(job), undefined, patience)

/** Makes the changes of a preview, and stops at a key that has changed since. */
export const applyJob = (job: Job, { revision }: Preview) =>
  write<Outcome>('POST', withQuery(`/v1/console/${job.kind}`, { ...queryOf(job), rev: revision }), bodyOf(job), patience)

/** Returns the command that previews the same job, if there is one. */
export function commandOf(job: Job) {
  if (job.kind === 'undo') return ctl('undo', [keyBytes(job.folder)], { to: job.to, until: job.until })
  // Without --prefix, pruning may need --source-prefix, which depends on the file. A flag cannot hold a key's escapes.
  if (job.move ? job.folder.includes('\\') : job.prune) return undefined
  return ctl('import', [job.file.name], { prefix: job.move && job.folder, prune: job.prune })
}

export async function exportFolder(folder: Key, rev: number) {
  const path = withQuery('/v1/console/export', { prefix: keyBytes(folder), rev })
  const answer = await send('GET', path, undefined, AbortSignal.timeout(patience))
  const file = await answer.blob().catch(() => {
    throw noAnswer()
  })
  return {
    file,
    keys: Number(answer.headers.get('Muster-Exported-Keys')),
    skipped: Number(answer.headers.get('Muster-Skipped-Keys')),
    flagsHidden: answer.headers.get('Muster-Flags-Hidden') === 'true',
  }
}
