// Numbers and times in the chosen language.
import { computed } from '@preact/signals'
import { t } from './i18n'
import { language } from './preferences'

const formats = computed(() => ({
  number: new Intl.NumberFormat(language.value, { maximumFractionDigits: 1 }),
  clock: new Intl.DateTimeFormat(language.value, { timeStyle: 'medium', hourCycle: 'h23' }),
  minute: new Intl.DateTimeFormat(language.value, { dateStyle: 'medium', timeStyle: 'short', hourCycle: 'h23' }),
  date: new Intl.DateTimeFormat(language.value, { dateStyle: 'medium', timeStyle: 'medium', hourCycle: 'h23' }),
}))

export const number = (n = 0) => formats.value.number.format(n >= 100 ? Math.round(n) : n)

export function size(bytes = 0) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB']
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1)
  return `${number(bytes / 1024 ** power)} ${units[power]}`
}

export function duration(seconds: number) {
  if (seconds < 120) return t('{n} s', { n: Math.max(0, Math.round(seconds)) })
  if (seconds < 2 * 3600) return t('{n} min', { n: Math.round(seconds / 60) })
  if (seconds < 2 * 86400) return t('{n} h', { n: Math.round(seconds / 3600) })
  return t('{n} days', { n: Math.round(seconds / 86400) })
}

/** The time of day, with its date unless that is today. */
export function time(when?: string | number) {
  const date = new Date(when || NaN)
  if (isNaN(date.getTime())) return '–'
  return formats.value[date.toDateString() === new Date().toDateString() ? 'clock' : 'date'].format(date)
}

/** Formats a time that was computed from a countdown, whose seconds would change with each response. */
export const roughTime = (when: number) => formats.value.minute.format(when)
