import type { Cluster } from '../../api/inspect'
import { number, size } from '../../lib/format'
import { t } from '../../lib/i18n'
import { visible } from '../../lib/text'
import { Facts } from '../../parts/Facts'
import { Meter } from '../../parts/Meter'

export function Health({ cluster }: { cluster: Cluster }) {
  const { used_bytes, quota_bytes } = cluster
  return (
    <section class="card health" aria-label={t('Cluster')}>
      <Facts
        of={[
          [t('Leader'), visible(cluster.leader) || t('None')],
          [t('Release'), visible([...new Set(cluster.members.flatMap(({ release }) => release || []))].join(', '))],
          [t('Term'), cluster.term],
          [t('Revision'), cluster.rev],
          [t('Leases'), number(cluster.leases)],
          [t('Alarms'), cluster.alarms.join(', ') || t('None')],
          [
            t('Quota'),
            <Meter part={used_bytes} of={quota_bytes}>
              {t('{part} of {whole}', { part: size(used_bytes), whole: size(quota_bytes) })}
            </Meter>,
          ],
          [t('Cluster ID'), cluster.cluster_id],
        ]}
      />
    </section>
  )
}
