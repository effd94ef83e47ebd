import { inspect, type SettingReader } from '../../api/inspect'
import { say, t } from '../../lib/i18n'
import { type Key, keyBytes, visible } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Badge, type Tone } from '../../parts/Badge'
import { Card } from '../../parts/Card'
import { Loaded } from '../../parts/Loaded'
import { Notice } from '../../parts/Notice'
import { Table } from '../../parts/Table'

const tones: Record<SettingReader['uses'], Tone> = {
  stored: 'good',
  offered: 'info',
  earlier: 'warn',
  unreturned: 'warn',
  none: 'bad',
  unknown: 'plain',
}

/** Shows who uses which value of a key. It shows nothing for a key without readers or a rollout. */
export function Readers({ name }: { name: Key }) {
  const setting = useLoad((signal) => inspect('config', { key: keyBytes(name) }, signal), [name], { every: 2000 })
  if (!setting.data?.count && !setting.data?.rollout) return null
  return (
    <Card title={t('Readers')}>
      <Loaded from={setting}>
        {({ rollout, readers, count }) => (
          <>
            {rollout && (
              <div class="padded">
                <Notice tone={rollout.state === 'offering' ? 'info' : 'warn'}>{say(rollout.summary)}</Notice>
              </div>
            )}
            <Table
              label={t('Readers')}
              rows={readers}
              id={({ rank }) => rank}
              perPage={10}
              columns={[
                { title: t('Host'), cell: ({ host }) => visible(host) },
                { title: t('Program'), cell: ({ program }) => visible(program) },
                { title: t('Value'), cell: ({ uses, summary }) => <Badge tone={tones[uses]}>{say(summary)}</Badge> },
                { title: t('Details'), cell: ({ notes = [] }) => notes.map((note) => <div key={note.kind}>{say(note)}</div>) },
              ]}
            />
            {count > readers.length && <p class="padded">{t('Readers that are not shown: {n}', { n: count - readers.length })}</p>}
          </>
        )}
      </Loaded>
    </Card>
  )
}
