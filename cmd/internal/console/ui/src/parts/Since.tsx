import { secondsSince } from '../lib/clock'
import { duration, time } from '../lib/format'
import { t } from '../lib/i18n'

/** Shows how long ago a time was. */
export function Age({ when }: { when: string }) {
  return <>{duration(secondsSince(when))}</>
}

/** Shows a past time and how long ago it was. */
export function Since({ when }: { when?: string }) {
  if (!when || isNaN(Date.parse(when))) return null
  return (
    <time dateTime={when}>
      {time(when)} <span class="muted">{t('({age} ago)', { age: duration(secondsSince(when)) })}</span>
    </time>
  )
}
