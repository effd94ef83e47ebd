import type { Subject } from '../api/inspect'
import { t } from '../lib/i18n'
import { link } from '../lib/route'
import { Icon } from './Icon'

export function ExplainLink(params: { kind: Subject; name: string; rev?: number }) {
  return (
    <a class="button" href={link('explain', params)}>
      <Icon name="explain" />
      {t('Explain')}
    </a>
  )
}
