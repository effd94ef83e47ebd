import type { Member } from '../../api/inspect'
import { number, size } from '../../lib/format'
import { t } from '../../lib/i18n'
import { link } from '../../lib/route'
import { visible } from '../../lib/text'
import { Table } from '../../parts/Table'
import { MemberRole } from '../members/MemberRole'

export function MemberTable({ members }: { members: Member[] }) {
  return (
    <Table
      label={t('Members')}
      rows={members}
      id={(m) => m.id}
      columns={[
        { title: t('Name'), cell: (m) => <a href={link('members')}>{visible(m.name) || m.id}</a> },
        { title: t('Status'), cell: (m) => <MemberRole member={m} /> },
        { title: t('Release'), cell: (m) => visible(m.release) || '–' },
        { title: t('Client URLs'), kind: 'mono', cell: (m) => visible(m.client_urls.join(' ')) },
        { title: t('Entries behind'), kind: 'number', cell: (m) => (m.reachable ? number(m.lag) : '–') },
        { title: t('Disk sync'), kind: 'number', cell: (m) => (m.reachable ? t('{n} ms', { n: m.sync_ms }) : '–') },
        { title: t('Data size'), kind: 'number', cell: (m) => (m.reachable ? size(m.used_bytes) : '–') },
      ]}
    />
  )
}
