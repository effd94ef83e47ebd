import type { ComponentChild, ComponentChildren } from 'preact'
import { readOnly } from '../api/session'
import { openDialog } from '../lib/overlays'
import { mayWrite, type Target } from '../lib/permissions'

type Props = {
  opens: ComponentChild
  /** What the change writes. The button is hidden unless the user may write all of it. */
  writes?: Target | Target[]
  kind?: 'primary' | 'danger' | 'quiet'
  label?: string
  children: ComponentChildren
}

/** A button that opens the dialog of a change. A read-only console has none. */
export function Action({ opens, writes = [], kind, label, children }: Props) {
  if (readOnly.value || ![writes].flat().every(mayWrite)) return null
  return (
    <button class={kind} aria-label={label} aria-haspopup="dialog" onClick={() => openDialog(opens)}>
      {children}
    </button>
  )
}
