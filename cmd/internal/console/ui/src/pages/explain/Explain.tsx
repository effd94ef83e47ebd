import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { withZone } from '../../lib/localTime'
import { go, link, route } from '../../lib/route'
import { keyBytes } from '../../lib/text'
import { useDraft } from '../../lib/useDraft'
import { useSubmit } from '../../lib/useSubmit'
import { Empty } from '../../parts/Empty'
import { Field } from '../../parts/Field'
import { Page } from '../../parts/Page'
import { Select } from '../../parts/Select'
import { Explanation } from './Explanation'

const examples = { service: 'web, web.shop, web/web-1', node: 'h12', key: '/app/config', lock: 'nightly' }

export function Explain() {
  const { params } = route.value
  const { name = '', rev } = params
  const kind = params.kind === 'node' || params.kind === 'key' || params.kind === 'lock' ? params.kind : 'service'
  const at = withZone(params.at ?? '')
  const draft = { kind: useDraft<typeof kind>(kind), name: useDraft(name), at: useDraft(params.at ?? '') }
  const { submit } = useSubmit(() => go(link('explain', { kind: draft.kind.value, name: draft.name.value, at: draft.at.value.trim() })))
  return (
    <Page
      title={t('Explain')}
      about={t('Why a service, a host, a key or a lock is as it is, and who made it so.')}
      command={name && ctl(`explain ${kind}`, [keyBytes(name)], { at, rev })}
    >
      <form class="card padded fields" onSubmit={submit}>
        <Select
          label={t('Kind')}
          value={draft.kind}
          options={[
            ['service', t('Service')],
            ['node', t('Host')],
            ['key', t('Key')],
            ['lock', t('Lock')],
          ]}
        />
        <Field label={t('Name')} value={draft.name} example={examples[draft.kind.value]} />
        <Field label={t('How long ago, or when')} value={draft.at} example="10m, 14:30" optional />
        <button class="primary">{t('Explain')}</button>
      </form>
      {name ? (
        <Explanation kind={kind} name={name} at={at} rev={rev} />
      ) : (
        <div class="card">
          <Empty icon="explain">{t('Enter a name. It may be that of something that no longer exists.')}</Empty>
        </div>
      )}
    </Page>
  )
}
