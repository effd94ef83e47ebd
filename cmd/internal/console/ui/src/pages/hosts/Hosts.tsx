import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { route } from '../../lib/route'
import { Page } from '../../parts/Page'
import { Datacenters } from '../services/Datacenters'
import { HostDetails } from './HostDetails'
import { HostList } from './HostList'
import { RemoteHosts } from './RemoteHosts'

export function Hosts() {
  const { host, dc, q = '' } = route.value.params
  if (host) return <HostDetails name={host} />
  const search = q.trim().toLowerCase()
  return (
    <Page
      title={t('Hosts')}
      about={t('The machines that run agents or services, including those that were lost.')}
      command={dc ? undefined : ctl('node list')}
    >
      <Datacenters chosen={dc} />
      {dc ? <RemoteHosts dc={dc} search={search} /> : <HostList search={search} />}
    </Page>
  )
}
