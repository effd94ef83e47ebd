import type { ComponentChildren } from 'preact'
import { useId, useLayoutEffect, useRef } from 'preact/hooks'
import { closeDialog } from '../lib/overlays'

type Props = { title: string; kind?: 'wide' | 'palette'; onClose?: () => void; mayClose?: () => boolean; children: ComponentChildren }

/** The browser may close dialogs against the page's will, for example on a phone's back gesture. Those still rendered open again. */
function reopen() {
  for (const closed of document.querySelectorAll<HTMLDialogElement>('dialog:not([open])')) closed.showModal()
}

/** A modal dialog, which stays open for as long as it is rendered. The browser keeps the focus inside and returns it afterwards. */
export function Dialog({ title, kind, onClose = closeDialog, mayClose = () => true, children }: Props) {
  const ref = useRef<HTMLDialogElement>(null)
  const id = useId()
  useLayoutEffect(() => {
    const element = ref.current!
    element.showModal()
    return () => element.close()
  }, [])

  function cancel(event: Event) {
    event.preventDefault()
    if (mayClose()) onClose()
  }

  // Left to the browser, a second Escape cannot be refused, and one Escape may close several dialogs.
  useLayoutEffect(() => {
    function onKey(event: KeyboardEvent) {
      if (event.key !== 'Escape' || event.defaultPrevented || event.isComposing) return
      if ([...document.querySelectorAll('dialog[open]')].at(-1) === ref.current) cancel(event)
    }
    document.addEventListener('keydown', onKey)
    return () => document.removeEventListener('keydown', onKey)
  })

  return (
    <dialog
      ref={ref}
      class={kind}
      aria-labelledby={id}
      closedby={kind === 'palette' ? 'any' : undefined}
      onCancel={cancel}
      onClose={reopen}
    >
      <h2 id={id}>{title}</h2>
      {children}
    </dialog>
  )
}
