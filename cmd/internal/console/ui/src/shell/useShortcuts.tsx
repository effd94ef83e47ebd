import { useLayoutEffect } from 'preact/hooks'
import { paused } from '../lib/activity'
import { openDialog } from '../lib/overlays'
import { singleKeys } from '../lib/preferences'
import { go, link } from '../lib/route'
import { Help } from './Help'
import { pages } from './pages'
import { Palette } from './Palette'

const find = (selector: string) => document.querySelector<HTMLElement>(selector)

const actions: Record<string, (() => void) | undefined> = {
  '?': () => openDialog(<Help />),
  '/': () => (find('main input') ? find('main input')!.focus() : openDialog(<Palette />)),
  p: () => (paused.value = !paused.value),
  y: () => {
    find('main .copy')?.focus()
    find('main .copy')?.click()
  },
}

export function useShortcuts() {
  useLayoutEffect(() => {
    let previous = ''

    function actionFor(event: KeyboardEvent) {
      if (find('dialog[open]')) return
      if (event.ctrlKey || event.metaKey) return event.key === 'k' ? () => openDialog(<Palette />) : undefined
      const field = (event.target as Element).closest<HTMLElement>('input:not([type=range]), textarea, select')
      if (field) return event.key === 'Escape' && !event.isComposing ? () => field.blur() : undefined
      if (event.altKey || singleKeys.value === 'off') return
      const page = previous === 'g' && pages().find(({ key }) => key === event.key)
      previous = event.key
      return page ? () => go(link(page.name)) : actions[event.key]
    }

    function onKey(event: KeyboardEvent) {
      const action = actionFor(event)
      if (!action) return
      event.preventDefault()
      action()
    }

    addEventListener('keydown', onKey)
    return () => removeEventListener('keydown', onKey)
  }, [])
}
