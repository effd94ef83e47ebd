import { listNodes } from '../../api/registry'
import { t } from '../../lib/i18n'
import { link } from '../../lib/route'
import { visible } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Loaded } from '../../parts/Loaded'
import { NoEntries } from '../../parts/NoEntries'
import { Search } from '../../parts/Search'
import { Table } from '../../parts/Table'
import { Traffic } from './HostStatus'

/** Lists the hosts of a linked data centre. A link copies no host records, so they are known only through their instances. */
export function RemoteHosts({ dc, search }: { dc: string; search: string }) {
  const nodes = useLoad((signal) => listNodes(dc, signal), [dc], { every: 3000 })
  return (
    <>
      <div class="row">
        <Search param="q" label={t('Search hosts')} />
      </div>
      <div class="card">
        <Loaded from={nodes}>
          {(all) => (
            <Table
              key={search}
              label={t('Hosts')}
              rows={all.filter(({ node, address = '' }) => node.includes(search) || address.includes(search))}
              id={({ node }) => node}
              empty={
                <NoEntries filtered={all.length > 0} icon="hosts">
                  {t('No hosts.')}
                </NoEntries>
              }
              columns={[
                { title: t('Host'), cell: ({ node }) => <a href={link('services', { dc, q: node })}>{visible(node)}</a> },
                { title: t('Address'), kind: 'mono', cell: ({ address }) => visible(address) || '–' },
                { title: t('Instances with traffic'), cell: (node) => <Traffic of={node} /> },
              ]}
            />
          )}
        </Loaded>
      </div>
    </>
  )
}
