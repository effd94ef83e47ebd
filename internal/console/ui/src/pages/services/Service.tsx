import { listInstances } from '../../api/registry'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { link, route } from '../../lib/route'
import { visible } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Card } from '../../parts/Card'
import { ExplainLink } from '../../parts/ExplainLink'
import { Loaded } from '../../parts/Loaded'
import { Page } from '../../parts/Page'
import { Search } from '../../parts/Search'
import { Datacenters } from './Datacenters'
import { DnsAnswers } from './DnsAnswers'
import { InstanceCard } from './InstanceCard'
import { InstanceTable } from './InstanceTable'

export function Service({ name, dc }: { name: string; dc?: string }) {
  const instances = useLoad((signal) => listInstances(name, dc, signal), [name, dc], { every: dc ? 3000 : undefined })
  const { instance, q = '' } = route.value.params
  const all = instances.data ?? []
  const shown = all.filter(({ id, node = '', tags = [] }) => [id, node, ...tags].some((text) => text.includes(q)))
  const chosen = all.find(({ id }) => id === instance) ?? shown.find(({ status }) => status !== 'PASSING') ?? shown[0]
  const counts = { serving: all.filter(({ serving }) => serving).length, all: all.length }
  return (
    <Page
      title={visible(name)}
      about={<a href={link('services', { dc })}>{t('All services')}</a>}
      command={ctl('service show', [name], { dc, workers: all.some(({ endpoints }) => !endpoints?.length) })}
      actions={!dc && <ExplainLink kind="service" name={name} />}
    >
      <Datacenters chosen={dc} />
      <Loaded from={instances}>
        {() => (
          <Card
            title={t('Instances with traffic: {serving} of {all}', counts)}
            actions={<Search param="q" label={t('Filter by ID, node or tag')} />}
          >
            <InstanceTable service={name} instances={shown} chosen={chosen?.id} local={!dc} />
          </Card>
        )}
      </Loaded>
      {chosen && <InstanceCard service={name} instance={chosen} local={!dc} />}
      {!dc && <DnsAnswers service={name} serving={counts.serving} />}
    </Page>
  )
}
