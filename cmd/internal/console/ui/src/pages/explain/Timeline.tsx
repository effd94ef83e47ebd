import type { Event } from '../../api/inspect'
import { withShortReason } from '../../lib/checkSummary'
import { time } from '../../lib/format'
import { say, t } from '../../lib/i18n'
import { writer } from '../../lib/writer'
import { Icon } from '../../parts/Icon'
import { NoEntries } from '../../parts/NoEntries'
import { EventDiff } from './EventDiff'

const icons = { info: 'info', good: 'check', warn: 'alert', bad: 'close' } as const

/** Describes an event, without the values that its diff shows. */
const sentence = (event: Event) =>
  event.kind === 'key.overwritten' && event.diff?.length ? t('The key was overwritten.') : say(withShortReason(event))

export function Timeline({ events, filtered }: { events: Event[]; filtered: boolean }) {
  if (events.length === 0) return <NoEntries filtered={filtered}>{t('No events.')}</NoEntries>
  return (
    <ol class="timeline">
      {events.map((event) => (
        <li class={event.level}>
          <div class="when">
            {time(event.time)}
            {event.rev && <small>{t('Revision {rev}', { rev: String(event.rev) })}</small>}
          </div>
          <span class="mark">
            <Icon name={icons[event.level]} />
          </span>
          <div class="what">
            <p>{sentence(event)}</p>
            {event.notes.map((note) => (
              <p class="muted">{say(note)}</p>
            ))}
            <EventDiff lines={event.diff} truncated={event.diff_truncated} />
          </div>
          <small>{writer(event.by)}</small>
        </li>
      ))}
    </ol>
  )
}
