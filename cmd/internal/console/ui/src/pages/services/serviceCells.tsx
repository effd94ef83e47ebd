import type { Summary } from '../../api/registry'
import { t } from '../../lib/i18n'
import { shorten } from '../../lib/shorten'
import { visible } from '../../lib/text'
import { Badge } from '../../parts/Badge'
import { Meter } from '../../parts/Meter'
import { serviceTone } from './serviceHealth'

const mostTags = 5
const longestTag = 30

export const workerCount = (n: number) => (n === 1 ? t('1 worker') : t('{n} workers', { n }))

/** Returns the title of a table of instances and workers. Workers get no traffic, so they are counted apart. */
export function trafficTitle(rows: { serving: boolean; worker?: boolean }[]) {
  const instances = rows.filter(({ worker }) => !worker)
  const counts = { serving: instances.filter(({ serving }) => serving).length, all: instances.length }
  const traffic = t('Instances with traffic: {serving} of {all}', counts)
  if (instances.length === rows.length) return traffic
  const workers = workerCount(rows.length - instances.length)
  return instances.length === 0 ? workers : `${traffic} · ${workers}`
}

/** Shows how many of a service's instances get traffic, and how many workers it has. */
export function ServiceTraffic({ row }: { row: Summary }) {
  const workers = row.workers && workerCount(row.workers)
  if (row.instances === 0) return workers ? <>{workers}</> : <span class="muted">{t('No instances')}</span>
  return (
    <>
      <Meter part={row.serving} of={row.instances} tone={serviceTone(row)}>
        {t('{part} of {whole}', { part: row.serving, whole: row.instances })}
      </Meter>
      {workers && <small class="aside">{workers}</small>}
    </>
  )
}

/** Shows the first tags of a service. Its page has all of them. */
export function ServiceTags({ tags }: { tags: string[] }) {
  return (
    <span class="tags">
      {tags.slice(0, mostTags).map((tag) => (
        <span key={tag} title={visible(tag)}>
          <Badge>{shorten(tag, longestTag)}</Badge>
        </span>
      ))}
      {tags.length > mostTags && <span class="muted">{t('and more')}</span>}
    </span>
  )
}
