import { listInstances } from '../../api/registry'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { link, route } from '../../lib/route'
import { visible } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Card } from '../../parts/Card'
import { ExplainLink } from '../../parts/ExplainLink'
import { Loaded } from '../../parts/Loaded'
import { Notice } from '../../parts/Notice'
import { Page } from '../../parts/Page'
import { Search } from '../../parts/Search'
import { Datacenters } from './Datacenters'
import { DnsAnswers } from './DnsAnswers'
import { failingFirst } from './failingFirst'
import { InstanceCard } from './InstanceCard'
import { InstanceTable } from './InstanceTable'
import { trafficTitle } from './serviceCells'
import { StoppedInstances } from './StoppedInstances'
import { VanishedNotice } from './VanishedNotice'

export function Service({ name, dc }: { name: string; dc?: string }) {
  const instances = useLoad((signal) => listInstances(name, dc, signal), [name, dc], { every: dc ? 3000 : undefined })
  const { instance, q = '' } = route.value.params
  const all = failingFirst(instances.data ?? [])
  const shown = all.filter(({ id, original_id = '', node = '', tags = [], endpoints = [] }) =>
    [id, original_id, node, ...tags, ...endpoints.map(({ addr }) => addr)].some((text) =>
      text.toLowerCase().includes(q.trim().toLowerCase()),
    ),
  )
  const chosen = instance ? all.find(({ id }) => id === instance) : shown[0]
  const serving = all.filter(({ serving }) => serving).length
  return (
    <Page
      title={visible(name)}
      about={<a href={link('services', { dc })}>{t('All services')}</a>}
      command={ctl('service show', [name], { dc, workers: all.some(({ endpoints }) => !endpoints?.length) })}
      actions={!dc && <ExplainLink kind="service" name={name} />}
    >
      <Datacenters chosen={dc} />
      {instance && instances.data && !chosen && (
        <Notice tone="warn">
          {t('The instance {id} has left, or was never registered.', { id: instance })}{' '}
          {!dc && <a href={link('explain', { kind: 'service', name: `${name}/${instance}` })}>{t('See what happened')}</a>}
        </Notice>
      )}
      {!dc && instances.data?.length === 0 && <VanishedNotice service={name} />}
      {all.some(({ status, serving }) => serving && status === 'CRITICAL') && (
        <Notice tone="warn">
          {t('So few instances are healthy that the protection threshold sends traffic to critical instances too.')}
        </Notice>
      )}
      <Loaded from={instances}>
        {() => (
          <Card
            title={trafficTitle(all.map(({ serving, endpoints }) => ({ serving, worker: !endpoints?.length })))}
            actions={<Search param="q" label={t('Filter by ID, host, address or tag')} />}
          >
            <InstanceTable service={name} instances={shown} filtered={all.length > 0} chosen={chosen?.id} local={!dc} />
          </Card>
        )}
      </Loaded>
      {!dc && instances.data && <StoppedInstances service={name} registered={all} />}
      {chosen && <InstanceCard service={name} instance={chosen} local={!dc} />}
      {!dc && <DnsAnswers service={name} serving={serving} />}
    </Page>
  )
}
