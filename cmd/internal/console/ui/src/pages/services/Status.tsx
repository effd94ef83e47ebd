import { statusWord } from '../../lib/i18n'
import { Badge, type Tone } from '../../parts/Badge'

const tones: Record<string, Tone> = {
  PASSING: 'good',
  WARNING: 'warn',
  CRITICAL: 'bad',
  STARTING: 'info',
  DRAINING: 'info',
  MAINTENANCE: 'info',
  SUSPECT: 'warn',
}

export function Status({ of }: { of: string }) {
  return <Badge tone={tones[of]}>{statusWord(of)}</Badge>
}
