import { readVanished } from '../../api/records'
import { t } from '../../lib/i18n'
import { useLoad } from '../../lib/useLoad'
import { Card } from '../../parts/Card'
import { Facts } from '../../parts/Facts'
import { Since } from '../../parts/Since'
import { HostLink } from '../../parts/SubjectLinks'
import { Badge } from '../../parts/Badge'
import { ForgetServiceAction } from './ForgetService'

/** Says when and where a service lost its last instance. It shows nothing if there is no such record that the user may read. */
export function VanishedNotice({ service }: { service: string }) {
  const { data } = useLoad((signal) => readVanished(service, signal), [service], { every: 2000 })
  if (!data) return null
  return (
    <Card
      title={
        <>
          <Badge tone="bad">{t('Vanished')}</Badge>
          {data.outage ? t('The service is down and has no instance.') : t('The last instance left by accident.')}
        </>
      }
      actions={<ForgetServiceAction name={service} />}
    >
      <div class="padded">
        <Facts
          of={[
            [t('Since'), data.since && <Since when={data.since} />],
            [t('Host'), data.node && <HostLink name={data.node} />],
          ]}
        />
      </div>
    </Card>
  )
}
