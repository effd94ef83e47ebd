import { type Phrase, say, t } from '../lib/i18n'
import { Notice } from './Notice'

/** Says what an answer lacks: the latest changes, or what only a silent member knows. */
export function Gaps({ of: { stale, missing = [] } }: { of: { stale?: boolean; missing?: Phrase[] } }) {
  if (!stale && missing.length === 0) return null
  return (
    <div class="failure">
      <Notice tone="warn">
        {stale && <p>{t('This member cannot reach a quorum, so the latest changes may be missing.')}</p>}
        {missing.map((phrase) => (
          <p>{say(phrase)}</p>
        ))}
      </Notice>
    </div>
  )
}
