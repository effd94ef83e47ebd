// Members write and read times in UTC, and the console's user does so in the browser's time zone.
import { time } from './format'

/**
 * Matches a command, a quoted value, the examples of what to type that follow ": write", or a time in RFC 3339 that is no part of a
 * longer name. Only the time is captured.
 */
const stamps =
  /`[^`]*`|"(?:\\.|[^"\\])*"|: write (?:\d[\w:-]*, )+|(?<![\w/=.-])(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|[+-]\d\d:\d\d))(?![\w/-]|\.\w)/g

/** Rewrites the times in a member's sentence as local times. It leaves commands, quoted values, examples and the times in `verbatim` alone. */
export const withLocalTimes = (sentence: string, verbatim = '') =>
  sentence.replace(stamps, (match, stamp?: string) => (stamp && !verbatim.includes(stamp) ? time(stamp) : match))

const day = /(?:(?<year>\d{4})[-/](?<month>\d\d?)[-/](?<date>\d\d?)|(?<word>today|yesterday))/
const clock = /(?<hour>\d\d?):(?<minute>[0-5]\d)(?::(?<second>[0-5]\d(?:\.\d+)?))? ?(?<half>[ap]m)?/
const numeric = new RegExp(`^${day.source}?(?:(?:^|[ t])${clock.source})?$`)

/** Matches a date with the name of its month and no zone, such as "Mar 1, 2026, 14:05:00", which is how the console shows one. */
const named = /^(?:[a-z]{3,9} \d\d?|\d\d? [a-z]{3,9}),? \d{4}(?:,? \d\d?:\d\d(?::\d\d)?(?: [ap]m)?)?$/

/** Adds the browser's time zone to a typed date or time of day. The member interprets or refuses any other text. */
export function withZone(typed: string) {
  const text = typed.trim().toLowerCase().replace(/\s+/g, ' ')
  if (named.test(text)) return new Date(text).toJSON() ?? typed
  const parts = text && numeric.exec(text)?.groups
  if (!parts) return typed

  const { year, month, date, word, hour = '0', minute = '0', second = '0', half } = parts
  const now = new Date()
  const result = year ? new Date(Number(year), Number(month) - 1, Number(date)) : new Date(now)
  // Date turns 25:00 or February 30 into a valid time.
  if (Number(hour) > (half ? 12 : 23) || (year && result.getMonth() !== Number(month) - 1)) return typed

  const hours = half ? (Number(hour) % 12) + (half === 'pm' ? 12 : 0) : Number(hour)
  result.setHours(hours, Number(minute), 0, Math.round(Number(second) * 1000))
  if (word === 'yesterday' || (!word && !year && result > now)) result.setDate(result.getDate() - 1)
  return result.toISOString()
}
