// The time that has passed, for components that show it.
import { signal } from '@preact/signals'

let timer: number | undefined

/** Changes every second while a component reads it. It ignores the pause, because old data keeps ageing. */
const ticks = signal(0, {
  watched: () => void (timer = setInterval(() => ticks.value++, 1000)),
  unwatched: () => clearInterval(timer),
})

/** Returns the seconds since a time, and makes the calling component render again every second. */
export function secondsSince(when: string) {
  void ticks.value
  return (Date.now() - Date.parse(when)) / 1000
}
