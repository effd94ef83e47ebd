import { active, paused } from '../../lib/activity'
import { ctl } from '../../lib/ctl'
import { t } from '../../lib/i18n'
import { route } from '../../lib/route'
import { keyBytes } from '../../lib/text'
import { Badge } from '../../parts/Badge'
import { Card } from '../../parts/Card'
import { ChangeKind } from '../../parts/ChangeKind'
import { Empty } from '../../parts/Empty'
import { Failure } from '../../parts/Failure'
import { KeyLink } from '../../parts/KeyLink'
import { Notice } from '../../parts/Notice'
import { Page } from '../../parts/Page'
import { Search } from '../../parts/Search'
import { Table } from '../../parts/Table'
import { mostRows, useChanges } from './useChanges'
import { WatchForm } from './WatchForm'

export function Live() {
  const { prefix = '', from = '', q = '' } = route.value.params
  const { rows, connected, skipped, error } = useChanges(prefix, Number(from) || 0)
  const state = paused.value ? (
    <Badge tone="warn">{t('Paused')}</Badge>
  ) : connected ? (
    <Badge tone="good">{t('Watching')}</Badge>
  ) : (
    <Badge>{t('Not connected')}</Badge>
  )
  return (
    <Page
      title={t('Live changes')}
      about={t('Writes as they happen. The page keeps the latest {n}.', { n: mostRows })}
      command={ctl('watch', [keyBytes(prefix)], { prefix: true, rev: from })}
    >
      <WatchForm prefix={prefix} from={from} />
      <Failure error={error} />
      {skipped && (
        <Notice tone="warn">{t('Some changes are missing: the history was compacted, so the watch went on from the present.')}</Notice>
      )}
      <Card
        title={
          <>
            {t('Changes')}
            {state}
          </>
        }
        actions={<Search param="q" label={t('Filter by key or value')} />}
      >
        <div aria-busy={active.value && !connected && !error}>
          <Table
            label={t('Changes')}
            rows={rows.filter(({ key, value }) => key.includes(q) || value.includes(q))}
            id={({ rev, key }) => `${rev} ${key}`}
            empty={
              rows.length ? (
                <Empty>{t('Nothing matches.')}</Empty>
              ) : error ? null : (
                <Empty icon="live" example="muster ctl put greeting hello">
                  {t('No changes yet.')}
                </Empty>
              )
            }
            columns={[
              { title: t('Revision'), cell: ({ rev }) => rev },
              { title: t('Change'), cell: ({ version }) => <ChangeKind version={version} /> },
              { title: t('Key'), cell: ({ key, rev }) => <KeyLink name={key} rev={rev} /> },
              { title: t('Value'), kind: 'mono', cell: ({ value }) => value },
            ]}
          />
        </div>
      </Card>
    </Page>
  )
}
