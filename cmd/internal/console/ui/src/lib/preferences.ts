// The user's preferences are all that the console keeps after its tab is closed.
import { signal } from '@preact/signals'

/** A stored choice, whose default is the first. */
function preference<const T extends string>(name: string, choices: T[]) {
  const chosen = signal(choices[0])
  const key = `muster.${name}`
  try {
    chosen.value = choices.find((choice) => choice === localStorage.getItem(key)) ?? choices[0]
    chosen.subscribe((choice) => (choice === choices[0] ? localStorage.removeItem(key) : localStorage.setItem(key, choice)))
  } catch {
    // The browser forbids storage: the choice lasts as long as the page.
  }
  return chosen
}

export const language = preference('language', navigator.language.startsWith('zh') ? ['zh-CN', 'en'] : ['en', 'zh-CN'])
export const theme = preference('theme', ['system', 'light', 'dark'])
export const singleKeys = preference('single-keys', ['on', 'off'])
