import { hasStatus } from '../../api/http'
import { listServices, nameOf } from '../../api/registry'
import { number } from '../../lib/format'
import { t } from '../../lib/i18n'
import { link } from '../../lib/route'
import { visible } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Empty } from '../../parts/Empty'
import { Facts } from '../../parts/Facts'
import { Loaded } from '../../parts/Loaded'
import { Notice } from '../../parts/Notice'
import { Table } from '../../parts/Table'
import { toneOf, trafficColumns } from './trafficColumns'

export function ServiceList({ dc, filter, onlyTroubled }: { dc?: string; filter: string; onlyTroubled: boolean }) {
  const services = useLoad((signal) => listServices(dc, signal), [dc], { every: dc ? 3000 : undefined })
  if (hasStatus(services.error, 403)) {
    return (
      <Notice>
        <p>{t('Your roles do not allow listing all services. Type the name of one that you may read.')}</p>
        {filter && (
          <p>
            <a href={link('services', { service: filter, dc })}>{visible(filter)}</a>
          </p>
        )}
      </Notice>
    )
  }
  return (
    <Loaded from={services}>
      {(all) => (
        <>
          <div class="card totals">
            <Facts
              of={[
                [t('Services'), number(all.length)],
                [t('Instances'), number(all.reduce((sum, s) => sum + s.instances, 0))],
                [t('Partly serving'), number(all.filter((s) => toneOf(s) === 'warn').length)],
                [t('Not serving'), number(all.filter((s) => toneOf(s) === 'bad').length)],
              ]}
            />
          </div>
          <div class="card">
            <Table
              key={filter}
              label={t('Services')}
              rows={all.filter((s) => nameOf(s).includes(filter) && !(onlyTroubled && toneOf(s) === 'good'))}
              id={nameOf}
              columns={[
                { title: t('Service'), cell: (s) => <a href={link('services', { service: nameOf(s), dc })}>{visible(nameOf(s))}</a> },
                { title: t('Namespace'), cell: (s) => visible(s.namespace) },
                ...trafficColumns(),
              ]}
              empty={
                all.length ? (
                  <Empty>{t('Nothing matches.')}</Empty>
                ) : (
                  <Empty icon="services" example="muster registrar run --name web --port http=8080">
                    {t('No service is registered.')}
                  </Empty>
                )
              }
            />
          </div>
        </>
      )}
    </Loaded>
  )
}
