import { useMemo } from 'preact/hooks'
import { diff } from '../../lib/diff'
import { t } from '../../lib/i18n'
import type { Bytes } from '../../lib/text'
import { formatsOf, show } from '../../lib/value'
import { Notice } from '../../parts/Notice'

const mostLines = 2000
const tones = { ' ': '', '-': 'bad', '+': 'good' }

/** Compares in the most readable format that fits both values and shows a difference. */
function compare(values: (Bytes | undefined)[]) {
  for (const format of ['json', 'text', 'hex'] as const) {
    if (values.some((value) => value && !formatsOf('', value).includes(format))) continue
    const [before, after] = values.map((value) => (value ? show(value, format).split('\n') : []))
    const lines = diff(before, after)
    if (lines.length) return lines
  }
  return []
}

/** A missing value is a key that doesn't exist. */
export function Diff({ before, after }: { before?: Bytes; after?: Bytes }) {
  const lines = useMemo(() => compare([before, after]), [before, after])
  if (lines.length === 0) return <Notice>{t('The value is the same.')}</Notice>
  return (
    <>
      <pre class="code diff" tabIndex={0}>
        {lines.slice(0, mostLines).map(({ sign, text }) => (
          <div class={tones[sign]}>
            {sign} {text}
          </div>
        ))}
      </pre>
      {lines.length > mostLines && <Notice tone="warn">{t('{n} more are not shown.', { n: lines.length - mostLines })}</Notice>}
    </>
  )
}
