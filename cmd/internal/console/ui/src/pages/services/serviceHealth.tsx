import type { Summary } from '../../api/registry'
import { number } from '../../lib/format'
import { t } from '../../lib/i18n'
import { Badge, type Tone } from '../../parts/Badge'

/** The tone of each of the member's verdicts, most severe first. */
const tones: Record<Summary['verdict'], Tone> = {
  vanished: 'bad',
  down: 'bad',
  silent: 'bad',
  withdrawn: 'warn',
  changing: 'warn',
  degraded: 'warn',
  empty: 'plain',
  healthy: 'good',
}
const order = Object.keys(tones)

export const serviceTone = (row: Summary) => tones[row.verdict]

/** Orders services so that the most severe verdict comes first. */
export const bySeverity = (a: Summary, b: Summary) => order.indexOf(a.verdict) - order.indexOf(b.verdict)

export function ServiceBadge({ row }: { row: Summary }) {
  const partly = row.serving < row.instances && t('Partly serving')
  const words: Record<Summary['verdict'], string> = {
    vanished: t('Vanished'),
    down: t('Not serving'),
    silent: t('Silent'),
    withdrawn: t('Withdrawn'),
    changing: t('Not serving'),
    degraded: partly || t('Warning'),
    empty: t('Not serving'),
    healthy: partly || (row.instances ? t('Serving') : t('Workers only')),
  }
  return (
    <>
      <Badge tone={serviceTone(row)}>{row.protected ? t('Protected') : words[row.verdict]}</Badge>
      {row.protected && <small class="aside">{t('Critical instances get traffic')}</small>}
    </>
  )
}

/** Shows a number, in colour unless it is zero. */
export function Count({ n = 0, tone }: { n?: number; tone: Tone }) {
  return n ? <strong class={`count ${tone}`}>{number(n)}</strong> : <span class="muted">0</span>
}
