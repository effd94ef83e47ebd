import { useMemo } from 'preact/hooks'
import { diff } from '../../lib/diff'
import { t } from '../../lib/i18n'
import { type Bytes, decode } from '../../lib/text'
import { formatsOf, show } from '../../lib/value'
import { Notice } from '../../parts/Notice'

const mostLines = 2000
const tones = { ' ': '', '-': 'bad', '+': 'good' }

/** Splits JSON into tokens, each with the white space before it. */
const tokensOf = (json: string): string[] => json.match(/\s*(?:"[^"\\]*(?:\\.[^"\\]*)*"|[\w.+-]+|\S|$)/g)!
const endingsOf = (json: string) => [...new Set(json.match(/\r\n?|\n/g))].toSorted().join()
const removals = ([before, after]: string[][]) => diff(before, after).filter(({ sign }) => sign === '-').length

/** Whether two JSON texts use different line endings, or differ in the white space before a token that both have. */
function layoutDiffers(texts: string[]) {
  if (endingsOf(texts[0]) !== endingsOf(texts[1])) return true
  const spaced = texts.map(tokensOf)
  return removals(spaced) > removals(spaced.map((tokens) => tokens.map((token) => token.trim())))
}

/** Compares in the most readable format that fits both values and shows a difference. */
function compare(values: (Bytes | undefined)[]) {
  for (const format of ['json', 'text', 'hex'] as const) {
    if (values.some((value) => value && !formatsOf('', value).includes(format))) continue
    const [before, after] = values.map((value) => (value ? show(value, format).split('\n') : []))
    const lines = diff(before, after)
    if (lines.length === 0) continue
    return { lines, hidesLayout: format === 'json' && values.every(Boolean) && layoutDiffers(values.map((value) => decode(value!)!)) }
  }
  return { lines: [], hidesLayout: false }
}

/** A missing value is a key that doesn't exist. */
export function Diff({ before, after }: { before?: Bytes; after?: Bytes }) {
  const { lines, hidesLayout } = useMemo(() => compare([before, after]), [before, after])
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
      {hidesLayout && <Notice tone="warn">{t('The layout or the line endings also differ, which this comparison does not show.')}</Notice>}
    </>
  )
}
