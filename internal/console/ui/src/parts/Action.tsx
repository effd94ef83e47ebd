import type { ComponentChild, ComponentChildren } from 'preact'
import { readOnly } from '../api/session'
import { openDialog } from '../lib/overlays'

type Props = { opens: ComponentChild; kind?: 'primary' | 'danger' | 'quiet'; label?: string; children: ComponentChildren }

/** A button that opens the dialog of a change. A read-only console has none. */
export function Action({ opens, kind, label, children }: Props) {
  if (readOnly.value) return null
  return (
    <button class={kind} aria-label={label} aria-haspopup="dialog" onClick={() => openDialog(opens)}>
      {children}
    </button>
  )
}
