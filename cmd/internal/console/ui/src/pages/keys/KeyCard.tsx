import { read } from '../../api/kv'
import { size } from '../../lib/format'
import { t } from '../../lib/i18n'
import type { Key } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Action } from '../../parts/Action'
import { Card } from '../../parts/Card'
import { Empty } from '../../parts/Empty'
import { ExplainLink } from '../../parts/ExplainLink'
import { Facts } from '../../parts/Facts'
import { LeaseLink } from '../../parts/LeaseLink'
import { Loaded } from '../../parts/Loaded'
import { DeleteKey } from './DeleteKey'
import { EditKey } from './EditKey'
import { Value } from './Value'

export function KeyCard({ name, rev }: { name: Key; rev: number }) {
  const entry = useLoad((signal) => read(name, rev, signal), [name, rev], { keep: true })
  const current = !rev && entry.data
  const actions = (
    <>
      <ExplainLink kind="key" name={name} rev={rev} />
      {current && (
        <Action writes={{ key: name }} opens={<EditKey name={name} seen={current} />}>
          {t('Edit')}
        </Action>
      )}
      {current && (
        <Action writes={{ key: name }} kind="danger" opens={<DeleteKey name={name} seen={current} />}>
          {t('Delete')}
        </Action>
      )}
    </>
  )
  return (
    <Card title={<code>{name}</code>} actions={actions}>
      <Loaded from={entry}>
        {(entry) =>
          entry ? (
            <div class="padded stack">
              <Value name={name} value={entry.value} />
              <Facts
                of={[
                  [t('Version'), entry.version],
                  [t('Created at revision'), entry.created],
                  [t('Changed at revision'), entry.modified],
                  [t('Size'), size(entry.value.length)],
                  [t('Lease'), entry.lease && <LeaseLink id={entry.lease} />],
                ]}
              />
            </div>
          ) : (
            <Empty icon="keys">{t('The key does not exist at this revision.')}</Empty>
          )
        }
      </Loaded>
    </Card>
  )
}
