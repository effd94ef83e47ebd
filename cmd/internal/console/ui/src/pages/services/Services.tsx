import { registryPrefix } from '../../api/registry'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { adjust, route } from '../../lib/route'
import { useRefreshOnChange } from '../../lib/useRefreshOnChange'
import { Choice } from '../../parts/Choice'
import { Page } from '../../parts/Page'
import { Search } from '../../parts/Search'
import { Datacenters } from './Datacenters'
import { Service } from './Service'
import { ServiceList } from './ServiceList'

export function Services() {
  const { service, dc, view = '', q = '' } = route.value.params
  useRefreshOnChange(dc ? undefined : registryPrefix)
  if (service) return <Service name={service} dc={dc} />
  const filter = q.trim().toLowerCase()
  return (
    <Page
      title={t('Services')}
      about={t('What is registered, and which instances get traffic.')}
      command={ctl('service list', [], { dc, workers: true })}
    >
      <Datacenters chosen={dc} />
      <div class="row">
        <Search param="q" label={t('Search by name, host, address or tag')} />
        <Choice
          label={t('View')}
          value={view}
          onChange={(view) => adjust({ view })}
          options={[
            ['', t('All services')],
            ['troubled', t('Only with problems')],
          ]}
        />
      </div>
      <ServiceList key={dc} dc={dc} filter={filter} onlyTroubled={view === 'troubled'} />
    </Page>
  )
}
