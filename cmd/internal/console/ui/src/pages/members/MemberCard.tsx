import type { Member } from '../../api/inspect'
import { number, size, time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { visible } from '../../lib/text'
import { Badge } from '../../parts/Badge'
import { Card } from '../../parts/Card'
import { Facts } from '../../parts/Facts'
import { MemberRole } from './MemberRole'

export function MemberCard({ member, own }: { member: Member; own: boolean }) {
  return (
    <Card
      title={
        <>
          {visible(member.name) || member.id}
          {own && <Badge>{t('Serves this page')}</Badge>}
        </>
      }
      actions={<MemberRole member={member} />}
    >
      <div class="padded stack">
        <Facts
          of={[
            [t('ID'), <code>{member.id}</code>],
            [t('Client URLs'), <code>{visible(member.client_urls.join(' '))}</code>],
            [t('Peer URLs'), <code>{visible(member.peer_urls.join(' '))}</code>],
          ]}
        />
        {member.reachable && (
          <Facts
            of={[
              [t('Release'), visible(member.release)],
              [t('etcd API version'), visible(member.version)],
              [t('Started'), time(member.started)],
              [t('Term'), member.term],
              [t('Applied index'), member.applied],
              [t('Entries behind'), number(member.lag)],
              [t('Disk sync'), t('{n} ms', { n: member.sync_ms })],
              [t('Data size'), size(member.used_bytes)],
              [t('Watches'), number(member.watchers)],
            ]}
          />
        )}
      </div>
    </Card>
  )
}
