import { inspect } from '../../api/inspect'
import { ctl } from '../../lib/ctl'
import { number, size } from '../../lib/format'
import { t } from '../../lib/i18n'
import { adjust, route } from '../../lib/route'
import { useLoad } from '../../lib/useLoad'
import { Choice } from '../../parts/Choice'
import { Facts } from '../../parts/Facts'
import { Gaps } from '../../parts/Gaps'
import { Loaded } from '../../parts/Loaded'
import { Page } from '../../parts/Page'
import { UsageTable } from './UsageTable'

export function Top() {
  const { params } = route.value
  const { sort = 'requests', depth = '2' } = params
  const top = useLoad((signal) => inspect('top', { sort, depth, limit: 10 }, signal), [sort, depth], { every: 2000, keep: true })
  return (
    <Page
      title={t('Top')}
      about={t('Where the load on all members comes from.')}
      command={ctl('top', [], { sort: params.sort?.replace('_', '-'), depth: params.depth })}
    >
      <Loaded from={top}>
        {({ seconds, total, users, clients, prefixes, missing }) => (
          <>
            <Gaps of={{ missing }} />
            <div class="card totals">
              <Facts
                of={[
                  [t('Requests/s'), seconds ? number(total.requests) : t('Measuring…')],
                  [t('Writes/s'), number(total.writes)],
                  [t('Bytes/s'), size(total.bytes_in + total.bytes_out)],
                  [t('Watches'), number(total.watches)],
                  [t('Keep-alives/s'), number(total.keep_alives)],
                ]}
              />
            </div>
            <div class="row apart">
              <div class="row">
                {t('Sort by')}
                <Choice
                  label={t('Sort by')}
                  value={sort}
                  onChange={(sort) => adjust({ sort })}
                  options={[
                    ['requests', t('Requests/s')],
                    ['writes', t('Writes/s')],
                    ['bytes', t('Bytes/s')],
                    ['watches', t('Watches')],
                    ['keep_alives', t('Keep-alives/s')],
                  ]}
                />
              </div>
              <div class="row">
                {t('Prefix depth')}
                <Choice
                  label={t('Prefix depth')}
                  value={depth}
                  onChange={(depth) => adjust({ depth })}
                  options={['1', '2', '3', '4'].map((n): [string, string] => [n, n])}
                />
              </div>
            </div>
            <UsageTable title={t('User')} rows={users} total={total} />
            <UsageTable title={t('Client')} rows={clients} total={total} />
            <UsageTable title={t('Prefix')} rows={prefixes} total={total} />
          </>
        )}
      </Loaded>
    </Page>
  )
}
