import { useLayoutEffect, useState } from 'preact/hooks'
import { number } from '../../lib/format'
import { adjust, route } from '../../lib/route'
import type { Key } from '../../lib/text'
import { Icon } from '../../parts/Icon'
import { KeyList } from './KeyList'

/** A folder opens by itself when the selection is inside it. */
export function FolderNode({ name, label, count, rev }: { name: Key; label: string; count?: number; rev: number }) {
  const { key, folder } = route.value.params
  const holdsKey = Boolean(key?.startsWith(name))
  const [open, setOpen] = useState(name === '/' || holdsKey || Boolean(folder?.startsWith(name)))
  useLayoutEffect(() => void (holdsKey && setOpen(true)), [key])

  function toggle() {
    setOpen(!open)
    adjust({ folder: name, key: '' })
  }

  return (
    <li>
      <button class="node" aria-expanded={open} aria-current={!key && folder === name} onClick={toggle}>
        <Icon name="chevron" />
        <span class="mono">{label}</span>
        <small>{number(count)}</small>
      </button>
      {open && <KeyList prefix={name} rev={rev} />}
    </li>
  )
}
