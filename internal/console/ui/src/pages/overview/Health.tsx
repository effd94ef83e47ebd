import type { Cluster } from '../../api/inspect'
import { number, size } from '../../lib/format'
import { say, t } from '../../lib/i18n'
import { visible } from '../../lib/text'
import { Facts } from '../../parts/Facts'
import { Icon } from '../../parts/Icon'
import { Meter } from '../../parts/Meter'

/** A remedy has its commands between backticks. */
const withCommands = (text: string) => text.split('`').map((part, i) => (i % 2 ? <code>{part}</code> : part))

export function Health({ cluster, outdated }: { cluster: Cluster; outdated: boolean }) {
  const { troubles, used_bytes, quota_bytes } = cluster
  const tone = outdated ? 'plain' : troubles.length === 0 ? 'good' : cluster.leader ? 'warn' : 'bad'
  return (
    <section class={`card health ${tone}`}>
      <h2>
        <Icon name={tone === 'good' ? 'check' : 'alert'} />
        {outdated ? t('The present state is unknown. This is the last answer.') : say(cluster.summary)}
      </h2>
      {troubles.map(({ problem, remedy }) => (
        <div class="trouble">
          <h3>{say(problem)}</h3>
          <p>{withCommands(say(remedy))}</p>
        </div>
      ))}
      <Facts
        of={[
          [t('Leader'), visible(cluster.leader) || t('None')],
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
