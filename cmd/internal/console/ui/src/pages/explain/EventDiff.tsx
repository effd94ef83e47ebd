import type { DiffLine } from '../../api/inspect'
import { t } from '../../lib/i18n'
import { visible } from '../../lib/text'

const tones = { ' ': '', '-': 'bad', '+': 'good', '@': 'plain' }

/** Shows the lines that a write changed. */
export function EventDiff({ lines = [], truncated }: { lines?: DiffLine[]; truncated?: boolean }) {
  if (lines.length === 0) return truncated ? <p class="muted">{t('The diff is omitted, because the timeline is too long.')}</p> : null
  return (
    <>
      <pre class="code diff" tabIndex={0}>
        {lines.map(({ op, text }, i) => (
          <div key={i} class={tones[op]}>
            {op === '@' ? `@@ ${visible(text)} @@` : `${op} ${visible(text, '\t')}`}
          </div>
        ))}
      </pre>
      {truncated && <p class="muted">{t('Only the beginning of the change is shown.')}</p>}
    </>
  )
}
