import { here, route } from '../../lib/route'
import type { Key } from '../../lib/text'
import { Icon } from '../../parts/Icon'

export function KeyNode({ name, label, note }: { name: Key; label: string; note: string }) {
  return (
    <li>
      <a class="node" href={here({ key: name, folder: '' })} aria-current={route.value.params.key === name}>
        <Icon name="file" />
        <span class="mono">{label}</span>
        <small>{note}</small>
      </a>
    </li>
  )
}
