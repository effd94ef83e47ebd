import { commandOf, type Outcome, reverseOf, totalOf } from '../../api/folder'
import { number } from '../../lib/format'
import { say, t } from '../../lib/i18n'
import type { Key } from '../../lib/text'
import { Facts } from '../../parts/Facts'
import { Notice } from '../../parts/Notice'
import { describeSkipped } from './FolderPreview'

/** Shows how much of an undo or an import was done, and why it stopped. */
export function FolderOutcome({ folder, outcome }: { folder: Key; outcome: Outcome }) {
  const { created, changed, deleted, remaining, unknown, reverse_revision, overtaken = [], stopped } = outcome
  const done = totalOf(outcome)
  const reverse = reverse_revision > 0 && commandOf(reverseOf(folder, outcome))
  const counts = [
    [t('Created'), number(created)],
    [t('Changed'), number(changed)],
    [t('Deleted'), number(deleted)],
  ] as const
  return (
    <>
      <div role="alert">
        {stopped ? (
          <Notice tone="warn">
            <strong>
              {done + unknown > 0
                ? t('Stopped after {done} of {total} changes.', { done, total: done + remaining })
                : t('Nothing was changed.')}
            </strong>
            <p>{say({ ...stopped, text: stopped.error })}</p>
            {unknown > 0 && <p>{t('Further changes that may have been made: {unknown}', { unknown })}</p>}
            <p>{t('Preview again to see what remains to be done.')}</p>
          </Notice>
        ) : (
          <Notice tone="good">{t('All changes were made.')}</Notice>
        )}
        {overtaken.map((skipped) => (
          <Notice tone="warn" key={skipped.reason}>
            {describeSkipped(skipped)}
          </Notice>
        ))}
      </div>
      {done > 0 && <Facts of={[...counts]} />}
      {reverse && (
        <p>
          {t('To reverse the changes later, run:')} <code>{reverse}</code>
        </p>
      )}
    </>
  )
}
