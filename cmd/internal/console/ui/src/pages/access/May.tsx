import { useSignal } from '@preact/signals'
import { inspect } from '../../api/inspect'
import { say, t } from '../../lib/i18n'
import { keyBytes, visible } from '../../lib/text'
import { useDraft } from '../../lib/useDraft'
import { useLoad } from '../../lib/useLoad'
import { Card } from '../../parts/Card'
import { Field } from '../../parts/Field'
import { Loaded } from '../../parts/Loaded'
import { Notice } from '../../parts/Notice'
import { Select } from '../../parts/Select'

/** Asks the member's own authoriser, as the user types. */
export function May({ users }: { users: string[] }) {
  const user = useDraft(users[0])
  const action = useSignal('read')
  const scope = useSignal('key')
  const key = useSignal('')
  const onKeys = action.value !== 'admin'
  const question = {
    user: user.value,
    action: action.value,
    key: onKeys && keyBytes(key.value),
    prefix: onKeys && scope.value === 'prefix',
  }
  const complete = !onKeys || question.prefix || key.value !== ''
  const answer = useLoad(async (signal) => complete && inspect('may', question, signal), [question], { keep: true })
  return (
    <Card title={t('May this user do that?')}>
      <div class="padded may">
        <div class="fields">
          <Select label={t('User')} value={user} options={users.map((name) => [name, visible(name)])} />
          <Select
            label={t('Access')}
            value={action}
            options={[
              ['read', t('Read')],
              ['write', t('Write')],
              ['admin', t('Administer')],
            ]}
          />
          {onKeys && (
            <Select
              label={t('Scope')}
              value={scope}
              options={[
                ['key', t('One key')],
                ['prefix', t('All keys with a prefix')],
              ]}
            />
          )}
          {onKeys && <Field label={question.prefix ? t('Prefix') : t('Key')} value={key} example="/app/config" />}
        </div>
        <div role="status">
          <Loaded from={answer}>{(answer) => answer && <Notice tone={answer.allowed ? 'good' : 'bad'}>{say(answer.why)}</Notice>}</Loaded>
        </div>
      </div>
    </Card>
  )
}
