import { duration, time } from '../lib/format'
import { t } from '../lib/i18n'

/** Returns the seconds that have passed since a time. */
const age = (when: string) => (Date.now() - Date.parse(when)) / 1000

/** Shows a past time and how long ago it was. */
export function Since({ when }: { when?: string }) {
  if (!when || isNaN(Date.parse(when))) return null
  return (
    <time dateTime={when}>
      {time(when)} <span class="muted">{t('({age} ago)', { age: duration(age(when)) })}</span>
    </time>
  )
}
