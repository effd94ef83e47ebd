import { link } from '../lib/route'
import type { Key } from '../lib/text'

export function KeyLink({ name, rev }: { name: Key; rev?: number }) {
  return (
    <a class="mono" href={link('keys', { key: name, rev })}>
      {name}
    </a>
  )
}
