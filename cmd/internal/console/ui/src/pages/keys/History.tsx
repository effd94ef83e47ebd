import { type Head, inspect, type Version } from '../../api/inspect'
import { time } from '../../lib/format'
import { t } from '../../lib/i18n'
import { openDialog } from '../../lib/overlays'
import { here } from '../../lib/route'
import { type Key, keyBytes } from '../../lib/text'
import { useCursor } from '../../lib/useCursor'
import { useLoad } from '../../lib/useLoad'
import { writer } from '../../lib/writer'
import { Action } from '../../parts/Action'
import { Card } from '../../parts/Card'
import { ChangeKind } from '../../parts/ChangeKind'
import { Empty } from '../../parts/Empty'
import { Gaps } from '../../parts/Gaps'
import { Loaded } from '../../parts/Loaded'
import { Pager } from '../../parts/Pager'
import { Table } from '../../parts/Table'
import { Restore } from './Restore'
import { VersionDiff } from './VersionDiff'

/** Compaction keeps the version that was current then, but that version can be read only from the compaction's revision on. */
const readableAt = (version: Version, head: Head) => Math.max(version.rev, head.oldest_rev)

const noTrace = ({ oldest_rev }: Head) =>
  oldest_rev > 1
    ? t('The history has no trace of this key. It may have been deleted before revision {rev}, up to which the history was compacted.', {
        rev: String(oldest_rev),
      })
    : t('The history has no trace of this key.')

export function History({ name, rev }: { name: Key; rev: number }) {
  const cursor = useCursor<number>([rev])
  const from = cursor.at ?? rev
  const history = useLoad((signal) => inspect('history', { key: keyBytes(name), rev: from, limit: 10 }, signal), [name, from], {
    keep: true,
  })
  const current = !from && history.data?.versions[0]

  const actions = (version: Version, head: Head) => (
    <>
      {!version.deleted && version !== current && (
        <Action writes={{ key: name }} opens={<Restore name={name} rev={readableAt(version, head)} />}>
          {t('Restore')}
        </Action>
      )}
      {version.rev > head.oldest_rev && (
        <button onClick={() => openDialog(<VersionDiff name={name} rev={version.rev} />)}>{t('Diff')}</button>
      )}
    </>
  )

  return (
    <Card title={t('History')}>
      <Loaded from={history}>
        {(page) => (
          <>
            <Gaps of={{ missing: page.missing }} />
            <Table
              label={t('History')}
              rows={page.versions}
              id={(v) => v.rev}
              empty={<Empty>{noTrace(page)}</Empty>}
              columns={[
                { title: t('Revision'), cell: (v) => <a href={here({ rev: readableAt(v, page) })}>{v.rev}</a> },
                { title: t('Change'), cell: (v) => <ChangeKind version={v.version} /> },
                { title: t('Time'), cell: (v) => time(v.by?.time) },
                { title: t('Written by'), cell: (v) => writer(v.by) || '–' },
                { title: t('Actions'), kind: 'actions', cell: (v) => actions(v, page) },
              ]}
            />
            <Pager {...cursor.steps(page.next_rev)} />
          </>
        )}
      </Loaded>
    </Card>
  )
}
