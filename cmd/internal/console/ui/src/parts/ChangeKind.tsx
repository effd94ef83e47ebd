import { t } from '../lib/i18n'
import { Badge } from './Badge'

/** What a write did to a key, told from the version that it left. A deletion leaves none. */
export function ChangeKind({ version }: { version?: number }) {
  if (!version) return <Badge tone="bad">{t('Deleted')}</Badge>
  return version === 1 ? <Badge tone="good">{t('Created')}</Badge> : <Badge tone="info">{t('Changed')}</Badge>
}
