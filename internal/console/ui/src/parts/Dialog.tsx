import type { ComponentChildren } from 'preact'
import { useId, useLayoutEffect, useRef } from 'preact/hooks'
import { closeDialog } from '../lib/overlays'

type Props = { title: string; kind?: 'wide' | 'palette'; onClose?: () => void; mayClose?: () => boolean; children: ComponentChildren }

/** A modal dialog. The browser keeps the focus inside, closes it on Escape and returns the focus. */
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
    if (!event.cancelable || mayClose()) onClose()
  }

  return (
    <dialog ref={ref} class={kind} aria-labelledby={id} closedby={kind === 'palette' ? 'any' : undefined} onCancel={cancel}>
      <h2 id={id}>{title}</h2>
      {children}
    </dialog>
  )
}
