import { t } from '../../lib/i18n'
import { Action } from '../../parts/Action'
import { Badge } from '../../parts/Badge'
import { Confirm } from '../../parts/Confirm'
import { Icon } from '../../parts/Icon'

type Props = { what: string; holder: string; editable: boolean; command?: string; revoke: () => Promise<unknown> }

/** A user's role or a role's permission, with the button that revokes it. */
export function Grant({ what, holder, editable, command, revoke }: Props) {
  const title = t('Revoke “{what}” from {holder}', { what, holder })
  const confirm = (
    <Confirm title={title} verb={t('Revoke')} danger command={command} action={revoke}>
      <p>{t('Clients that depend on it lose their access at once.')}</p>
    </Confirm>
  )
  return (
    <Badge>
      {what}
      {editable && (
        <Action kind="quiet" label={title} opens={confirm}>
          <Icon name="close" />
        </Action>
      )}
    </Badge>
  )
}
