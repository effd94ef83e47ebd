import { link } from '../lib/route'
import { visible } from '../lib/text'

export function HostLink({ name }: { name: string }) {
  return <a href={link('hosts', { host: name })}>{visible(name)}</a>
}

export function ServiceLink({ name, dc }: { name: string; dc?: string }) {
  return <a href={link('services', { service: name, dc })}>{visible(name)}</a>
}
