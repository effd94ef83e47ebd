import type { Event } from '../../api/inspect'
import { t } from '../../lib/i18n'

/** The events after which an instance's earlier check results no longer count. */
const registrations = new Set(['instance.starting', 'instance.registered', 'instance.registered_bare'])

const results = new Set([
  'instance.healthy',
  'instance.check_warned',
  'instance.check_failed',
  'instance.reported',
  'instance.timed_out',
  'instance.unchecked',
  'instance.health_removed',
])

/** Returns the check result that applied to an event's instance at the event's revision, if the timeline includes it. */
function resultAt({ args, rev = 0 }: Event, events: Event[]) {
  const earlier = events.filter((event) => event.args?.instance === args?.instance && (event.rev ?? 0) <= rev)
  const registered = earlier.findLast(({ kind }) => registrations.has(kind))?.rev ?? 0
  return earlier.findLast((event) => results.has(event.kind) && (event.rev ?? 0) >= registered)
}

/**
 * Shows the end of an instance's start as good news only if its checks passed. A registrar also ends the start of an instance whose check
 * keeps failing, so that it counts as critical, and the member reports both cases alike. The events are in order, oldest first.
 */
export function qualifyStarts(events: Event[]) {
  return events.map((event): Event => {
    if (event.kind !== 'instance.started') return event
    const result = resultAt(event, events)
    if (result?.kind === 'instance.healthy') return event
    if (result?.level !== 'bad' && result?.kind !== 'instance.unchecked') return { ...event, level: 'info' }

    // Without a kind, the text is not replaced by the translation of the member's sentence.
    const text = t('{instance} counts as started, but its checks are not passing.', { instance: event.args?.instance ?? '' })
    return { ...event, kind: '', level: 'warn', text }
  })
}
