import { inspect, type Subject } from '../../api/inspect'
import { withShortReason } from '../../lib/checkSummary'
import { say, t } from '../../lib/i18n'
import { adjust, here, route } from '../../lib/route'
import { keyBytes } from '../../lib/text'
import { useLoad } from '../../lib/useLoad'
import { Card } from '../../parts/Card'
import { Choice } from '../../parts/Choice'
import { Loaded } from '../../parts/Loaded'
import { Notice } from '../../parts/Notice'
import { withCommands } from '../../parts/WithCommands'
import { qualifyStarts } from './qualifyStarts'
import { Timeline } from './Timeline'

export function Explanation({ kind, name, at, rev }: { kind: Subject; name: string; at: string; rev?: string }) {
  const { only = '' } = route.value.params
  const past = Boolean(at || rev)
  const explanation = useLoad((signal) => inspect(`explain/${kind}`, { name: keyBytes(name), at, rev }, signal), [kind, name, at, rev], {
    every: past ? undefined : 3000,
  })
  const filter = (
    <Choice
      label={t('View')}
      value={only}
      onChange={(only) => adjust({ only })}
      options={[
        ['', t('All events')],
        ['problems', t('Only problems')],
      ]}
    />
  )
  return (
    <Loaded from={explanation}>
      {({ summary, events, bounds, rev }) => (
        <>
          <Card
            title={past ? t('As of revision {rev}', { rev: String(rev) }) : t('In short')}
            actions={
              past && (
                <a class="button" href={here({ at: '', rev: '' })}>
                  {t('Back to now')}
                </a>
              )
            }
          >
            <ul class="padded stack">
              {summary.map(({ cause, ...phrase }) => (
                <li>
                  <strong>{phrase.kind === 'key.below_undo' && !name.includes('`') ? withCommands(say(phrase)) : say(phrase)}</strong>
                  {cause && <p class={`cause ${cause.level}`}>{[withShortReason(cause), ...cause.notes].map(say).join('\n')}</p>}
                </li>
              ))}
            </ul>
          </Card>
          <Card title={t('Timeline, newest first')} actions={filter}>
            <Timeline
              filtered={events.length > 0}
              events={qualifyStarts(events)
                .filter(({ level }) => !only || level === 'warn' || level === 'bad')
                .reverse()}
            />
          </Card>
          {bounds.map((bound) => (
            <Notice>
              <p>
                {say(bound)}{' '}
                {bound.kind === 'bound.limit' && <a href={here({ at: '', rev: bound.args?.rev })}>{t('Show earlier events')}</a>}
              </p>
            </Notice>
          ))}
        </>
      )}
    </Loaded>
  )
}
