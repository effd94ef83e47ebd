import { type Change, type Preview, type Skipped, totalOf, type Warning } from '../../api/folder'
import { number, time } from '../../lib/format'
import { say, t } from '../../lib/i18n'
import { type Key, visible } from '../../lib/text'
import { Badge } from '../../parts/Badge'
import { Facts } from '../../parts/Facts'
import { Notice } from '../../parts/Notice'
import { ReservedWarning } from '../../parts/ReservedWarning'
import { EventDiff } from '../explain/EventDiff'

/** A preview with more changes than this starts with their diffs folded. */
const mostUnfolded = 10

export function describeSkipped({ reason, count, examples }: Skipped) {
  const args = { count, keys: examples.join(', ') + (count > examples.length ? ', …' : '') }
  if (reason === 'leased-then') return t('Keys skipped because they had a lease at that time: {count} ({keys})', args)
  if (reason === 'leased-now') return t('Keys skipped because they have a lease: {count} ({keys})', args)
  if (reason === 'changed-later') return t('Keys skipped because they changed again later: {count} ({keys})', args)
  if (reason === 'consul-lock') return t('Keys skipped because they belong to Consul sessions: {count} ({keys})', args)
  if (reason === 'in-use') return t('Keys skipped because they are the current state of a recipe or a program: {count} ({keys})', args)
  if (reason === 'expired') return t('Keys skipped because they have expired or were trimmed: {count} ({keys})', args)
  if (reason === 'number-taken') return t('Messages skipped because newer ones have their numbers: {count} ({keys})', args)
  if (reason === 'partial') return t('Keys skipped because they need other keys of their queue or topic: {count} ({keys})', args)
  if (reason === 'system') return t('Keys skipped because they belong to Muster: {count} ({keys}). To include them, select /muster/.', args)
  return t('Keys skipped because they belong to Muster: {count} ({keys})', args)
}

function describeWarning({ kind, count, examples = [] }: Warning) {
  const args = { count, names: examples.join(', ') }
  const texts: Record<string, string> = {
    'queue-items': t('Queue items that come back: {count} ({names}). Items that were already finished will be delivered again.', args),
    'queue-paused': t('Queues that come back paused: {count} ({names}). Resume them to continue.', args),
    'topic-messages': t('Messages that come back: {count} ({names}). Subscribers will receive them again.', args),
    'numbers-unknown': t('Topics and counters whose numbers may repeat, because their history is no longer kept: {count} ({names})', args),
    'flags-hidden': t('You may not read Consul flags, so any flags of these keys are not preserved.'),
    'unknown-fields': t('Fields of service policies that this release ignores, and that may be misspelt: {names}', args),
    'flags-dropped': t('Keys that lose their Consul flags, because Consul cannot see keys that begin with a slash: {count}', args),
    'double-slash': t('Keys that get a double slash, because the prefix of the file does not end in a slash: {count} ({names})', args),
    'v2-hidden': t('Keys that v2 clients will see as directories, until the keys below them are gone: {count} ({names})', args),
    'history-unknown': t(
      'Keys that a client may have created and deleted again later, because that history is no longer kept: {count} ({names})',
      args,
    ),
    siblings: t('The prefix of the file does not end in a slash, so it also matches {names}.', args),
    unguarded: t('Values too large for a conditional write: {count} ({names}). Each is checked before and after it is written.', args),
  }
  return texts[kind] ?? `${kind}: ${count} ${visible(args.names)}`
}

function PlannedChange({ change, open }: { change: Change; open: boolean }) {
  const { action, key, diff, truncated, old_flags, new_flags } = change
  const badges = {
    create: <Badge tone="good">{t('Create')}</Badge>,
    change: <Badge tone="info">{t('Update')}</Badge>,
    delete: <Badge tone="bad">{t('Delete')}</Badge>,
  }
  return (
    <details open={open}>
      <summary>
        {badges[action]}
        <span class="mono">{visible(key)}</span>
      </summary>
      {diff.length > 0 && <EventDiff lines={diff} truncated={truncated} />}
      {diff.length === 0 && <p class="muted">{action === 'change' ? t('The value is the same.') : t('The value is empty.')}</p>}
      {old_flags && new_flags && <p class="muted">{t('Consul flags: {old} → {now}', { old: old_flags, now: new_flags })}</p>}
    </details>
  )
}

function Target({ to, time: asked, as_of, repeated }: Preview) {
  const rev = String(to)
  return (
    <p>
      {asked
        ? t('The folder returns to its state at {time}, which is revision {rev}.', { time: time(as_of ?? asked), rev })
        : t('The folder returns to its state at revision {rev}.', { rev })}{' '}
      {as_of && t('Exact times are no longer kept that far back, so this is slightly earlier than you asked.')}{' '}
      {repeated && t('The clock of the cluster showed this time more than once, and this is the first.')}
    </p>
  )
}

/** Shows what an undo or an import would do. */
export function FolderPreview({ folder, preview, until }: { folder: Key; preview: Preview; until?: string }) {
  const { created, changed, deleted, unchanged, changes, omitted, skipped, warnings, transactions, refusal } = preview
  const counts = [
    [t('To create'), number(created)],
    [t('To update'), number(changed)],
    [t('To delete'), number(deleted)],
    [t('Unchanged'), number(unchanged)],
  ] as const
  return (
    <>
      {until && (
        <p>
          {t('The changes after revision {rev} and up to revision {until} are undone. Later changes are kept.', {
            rev: String(preview.to),
            until,
          })}
        </p>
      )}
      {preview.to && !until && <Target {...preview} />}
      <Facts of={[...counts]} />
      {refusal && <Notice tone="bad">{say({ ...refusal, text: refusal.error })}</Notice>}
      {totalOf(preview) === 0 && <Notice>{t('There is nothing to change.')}</Notice>}
      {skipped.length + warnings.length > 0 && (
        <Notice tone="warn">
          {[...warnings.map(describeWarning), ...skipped.map(describeSkipped)].map((text) => (
            <p key={text}>{text}</p>
          ))}
        </Notice>
      )}
      {/* A folder above /muster/ leaves those keys alone. */}
      <ReservedWarning keys={[folder]} />
      {changes.length > 0 && (
        <ul class="planned" aria-label={t('Changes')}>
          {changes.map((change, i) => (
            <li key={i}>
              <PlannedChange change={change} open={changes.length <= mostUnfolded} />
            </li>
          ))}
        </ul>
      )}
      {omitted > 0 && <p class="muted">{t('{n} more are not shown.', { n: omitted })}</p>}
      {transactions > 1 && (
        <Notice>{t('The changes take {transactions} transactions, so other clients can see them half done.', { transactions })}</Notice>
      )}
    </>
  )
}
