import type { Summary } from '../../api/registry'
import { t } from '../../lib/i18n'
import { shorten } from '../../lib/shorten'
import { Badge } from '../../parts/Badge'
import { Meter } from '../../parts/Meter'
import { serviceTone } from './serviceHealth'

const mostTags = 5
const longestTag = 30

/** Shows how many of a service's instances get traffic, and how many workers it has. */
export function ServiceTraffic({ row }: { row: Summary }) {
  const workers = row.workers === 1 ? t('1 worker') : row.workers && t('{n} workers', { n: row.workers })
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
        <Badge key={tag}>{shorten(tag, longestTag)}</Badge>
      ))}
      {tags.length > mostTags && <span class="muted">{t('and more')}</span>}
    </span>
  )
}
