import type { ComponentChildren } from 'preact'
import { useLayoutEffect } from 'preact/hooks'
import { CopyCommand } from './CopyCommand'

type Props = { title: string; about: ComponentChildren; command?: string; actions?: ComponentChildren; children: ComponentChildren }

/** The frame of a page. Its command shows the same in a terminal. */
export function Page({ title, about, command, actions, children }: Props) {
  useLayoutEffect(() => void (document.title = `${title} · Muster`), [title])
  return (
    <>
      <div class="page-head">
        <div>
          <h1>{title}</h1>
          <p class="muted">{about}</p>
        </div>
        <div class="row">
          {actions}
          <CopyCommand command={command} />
        </div>
      </div>
      {children}
      {command && (
        <div class="page-foot">
          <CopyCommand command={command} />
        </div>
      )}
    </>
  )
}
