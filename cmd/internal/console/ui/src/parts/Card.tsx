import type { ComponentChildren } from 'preact'

type Props = { title: ComponentChildren; actions?: ComponentChildren; children: ComponentChildren }

export function Card({ title, actions, children }: Props) {
  return (
    <section class="card">
      <div class="card-head">
        <h2>{title}</h2>
        <div class="row">{actions}</div>
      </div>
      {children}
    </section>
  )
}
