import { useMemo } from 'preact/hooks'
import { hasStatus } from '../../api/http'
import { listVanished, readAllVanished, vanishedKey } from '../../api/records'
import { listServices, nameOf, type Summary } from '../../api/registry'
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
import { ServiceTags, ServiceTraffic } from './serviceCells'
import { bySeverity, Count, ServiceBadge, serviceTone } from './serviceHealth'

/** The length of a DNS label without the hash suffix. */
const longestLabelText = 54

const fold = (text: string) => text.normalize('NFC').toLowerCase()

const looksPlanned = (row: Summary) => row.verdict === 'withdrawn' || row.verdict === 'changing'

/** Adds the vanished services, which the registry no longer lists, and sorts the result. */
function toRows(
  listed: Summary[],
  vanished: Pick<Summary, 'service' | 'namespace' | 'original_name'>[],
  matches: (name: string) => boolean,
  inOutage: (name: string) => boolean,
) {
  const rows = new Map<string, Summary>(listed.map((row) => [nameOf(row), row]))
  for (const gone of vanished) {
    const row = rows.get(nameOf(gone))
    if (row ? !row.instances && !row.workers : matches(nameOf(gone)))
      rows.set(nameOf(gone), { ...gone, instances: 0, serving: 0, verdict: 'vanished' })
    else if (row && looksPlanned(row) && inOutage(nameOf(gone))) rows.set(nameOf(gone), { ...row, verdict: 'down' })
  }
  return [...rows.values()].sort(bySeverity)
}

/** Reports whether the text may be part of the name from which discovery.Label derived a service's label. It ignores the label's hash. */
function resemblesOriginalName(service: string, text: string) {
  // A label keeps no other characters than ASCII, so it cannot show that the name had them.
  if (/\P{ASCII}/u.test(text)) return false
  const kept = /^([a-z0-9-]+)-[0-9a-f]{8}(\.|$)/.exec(service)?.[1]
  const words = text
    .normalize('NFC')
    .match(/[a-z0-9]+/g)
    ?.join('-')
  return Boolean(words && kept?.includes(words.slice(0, longestLabelText).replace(/-$/, '')))
}

export function ServiceList({ dc, filter, onlyTroubled }: { dc?: string; filter: string; onlyTroubled: boolean }) {
  const services = useLoad((signal) => listServices(dc, signal, filter, true), [dc, filter], { every: dc ? 3000 : undefined, keep: true })
  const vanished = useLoad(async (signal) => (dc ? [] : listVanished(signal)), [dc], { every: 3000 })
  const detailed = Boolean(vanished.data?.length && (filter || services.data?.some(looksPlanned)))
  const records = useLoad(async (signal) => (detailed ? readAllVanished(signal) : undefined), [detailed], { every: 3000 })
  const all = useMemo(() => {
    const text = fold(filter.trim())
    const recordOf = (name: string) => records.data?.get(vanishedKey(name)) ?? {}
    function matches(name: string) {
      const { node, original_name, addr, tags = [] } = recordOf(name)
      const fields = [name, node, original_name, addr, ...tags]
      return fields.some((field) => field && fold(field).includes(text)) || (!original_name && resemblesOriginalName(name, text))
    }
    const gone = (vanished.data ?? []).map((s) => ({ ...s, original_name: recordOf(nameOf(s)).original_name }))
    return toRows(services.data ?? [], gone, matches, (name) => Boolean(recordOf(name).outage))
  }, [services.data, vanished.data, records.data, filter])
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
  const workers = all.reduce((sum, s) => sum + (s.workers ?? 0), 0)
  const tagged = all.some((s) => s.tags)
  return (
    <Loaded from={services}>
      {() => (
        <>
          <div class="card totals">
            <Facts
              of={[
                [t('Services'), number(all.length)],
                [t('Instances'), number(all.reduce((sum, s) => sum + s.instances, 0))],
                [t('Workers'), workers > 0 && number(workers)],
                [t('Degraded'), <Count n={all.filter((s) => serviceTone(s) === 'warn').length} tone="warn" />],
                [t('Down'), <Count n={all.filter((s) => serviceTone(s) === 'bad').length} tone="bad" />],
              ]}
            />
          </div>
          <div class="card services" aria-busy={vanished.busy || records.busy}>
            <Table
              key={filter}
              label={t('Services')}
              rows={onlyTroubled ? all.filter((s) => ['bad', 'warn'].includes(serviceTone(s))) : all}
              id={nameOf}
              columns={[
                {
                  title: t('Service'),
                  cell: (s) => (
                    <>
                      <a href={link('services', { service: nameOf(s), dc })}>{visible(nameOf(s))}</a>
                      {s.original_name && <small class="aside">{visible(s.original_name)}</small>}
                    </>
                  ),
                },
                { title: t('Status'), cell: (s) => <ServiceBadge row={s} /> },
                { title: t('Instances with traffic'), cell: (s) => <ServiceTraffic row={s} /> },
                { title: t('Passing'), kind: 'number', cell: (s) => s.instances > 0 && <Count n={s.passing} tone="good" /> },
                { title: t('Warning'), kind: 'number', cell: (s) => s.instances > 0 && <Count n={s.warning} tone="warn" /> },
                { title: t('Critical'), kind: 'number', cell: (s) => s.instances > 0 && <Count n={s.critical} tone="bad" /> },
                tagged && { title: t('Tags'), cell: (s) => s.tags && <ServiceTags tags={s.tags} /> },
              ]}
              empty={
                all.length || filter ? (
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
