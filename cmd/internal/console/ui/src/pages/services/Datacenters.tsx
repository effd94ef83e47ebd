import { type Datacenter, listDatacenters } from '../../api/registry'
import { duration } from '../../lib/format'
import { t } from '../../lib/i18n'
import { here } from '../../lib/route'
import { visible } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Badge } from '../../parts/Badge'
import { Notice } from '../../parts/Notice'

const tones = { current: 'good', stale: 'warn', expired: 'bad', new: 'warn' } as const

function freshness({ state, age = 0 }: Datacenter) {
  return {
    current: t('Up to date'),
    stale: t('Stale: last heard {age} ago', { age: duration(age) }),
    expired: t('Expired: last heard {age} ago', { age: duration(age) }),
    new: t('No copy yet'),
  }[state]
}

/** Switches between this data centre and the linked ones. A cluster without links shows nothing here. */
export function Datacenters({ chosen }: { chosen?: string }) {
  const { data } = useLoad(listDatacenters, [], { every: 3000 })
  if (!data?.datacenters.length) return null
  const error = data.datacenters.find(({ name }) => name === chosen)?.error
  return (
    <>
      <nav class="row datacenters" aria-label={t('Data centres')}>
        <a class="button" href={here({ dc: '' })} aria-current={!chosen}>
          {visible(data.name)}
          <Badge>{t('This data centre')}</Badge>
        </a>
        {data.datacenters.map((dc) => (
          <a key={dc.name} class="button" href={here({ dc: dc.name })} aria-current={dc.name === chosen}>
            {visible(dc.name)}
            <Badge tone={tones[dc.state]}>{freshness(dc)}</Badge>
          </a>
        ))}
      </nav>
      {error && <Notice tone="warn">{t('The link fails: {error}', { error })}</Notice>}
    </>
  )
}
