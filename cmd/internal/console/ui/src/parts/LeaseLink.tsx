import { link } from '../lib/route'

export function LeaseLink({ id }: { id: string }) {
  return (
    <a class="mono" href={link('leases', { lease: id })}>
      {id}
    </a>
  )
}
