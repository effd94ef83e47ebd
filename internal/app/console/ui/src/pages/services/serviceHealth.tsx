import type { Summary } from '../../api/registry'
import { number } from '../../lib/format'
import { t } from '../../lib/i18n'
import { Badge, type Tone } from '../../parts/Badge'

export type ServiceRow = Summary & { vanished?: boolean }

/** The conditions of a service, most severe first. */
const conditions = ['vanished', 'down', 'protected', 'partly', 'warning', 'serving', 'workers'] as const
type Condition = (typeof conditions)[number]

const tones: Record<Condition, Tone> = {
  vanished: 'bad',
  down: 'bad',
  protected: 'warn',
  partly: 'warn',
  warning: 'warn',
  serving: 'good',
  workers: 'plain',
}

function conditionOf(row: ServiceRow): Condition {
  if (row.vanished) return 'vanished'
  if (row.instances === 0 && row.workers) return 'workers'
  if (row.protected) return 'protected'
  if (row.serving === 0) return 'down'
  if (row.serving < row.instances) return 'partly'
  return row.warning ? 'warning' : 'serving'
}

/** A protected service without a healthy instance is down, although its instances get traffic. */
export const serviceTone = (row: ServiceRow) => (row.protected && !row.passing && !row.warning ? 'bad' : tones[conditionOf(row)])

/** Orders services so that the most severe condition comes first. */
export const bySeverity = (a: ServiceRow, b: ServiceRow) =>
  Number(serviceTone(b) === 'bad') - Number(serviceTone(a) === 'bad') ||
  conditions.indexOf(conditionOf(a)) - conditions.indexOf(conditionOf(b))

export function ServiceBadge({ row }: { row: ServiceRow }) {
  const words: Record<Condition, string> = {
    vanished: t('Vanished'),
    down: t('Not serving'),
    protected: t('Protected'),
    partly: t('Partly serving'),
    warning: t('Warning'),
    serving: t('Serving'),
    workers: t('Workers only'),
  }
  return (
    <>
      <Badge tone={serviceTone(row)}>{words[conditionOf(row)]}</Badge>
      {row.protected && <small class="aside">{t('Critical instances get traffic')}</small>}
    </>
  )
}

/** Shows a number, in colour unless it is zero. */
export function Count({ n = 0, tone }: { n?: number; tone: Tone }) {
  return n ? <strong class={`count ${tone}`}>{number(n)}</strong> : <span class="muted">0</span>
}
