import type { ComponentChildren } from 'preact'
import { Icon } from './Icon'

export function Notice({ tone = 'info', children }: { tone?: 'info' | 'warn' | 'bad' | 'good'; children: ComponentChildren }) {
  const icon = ({ info: 'info', good: 'check', warn: 'alert', bad: 'alert' } as const)[tone]
  return (
    <div class={`notice ${tone}`}>
      <Icon name={icon} />
      <div>{children}</div>
    </div>
  )
}
