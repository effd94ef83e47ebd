import type { ComponentChildren } from 'preact'
import { t } from '../lib/i18n'
import { announce, closeDialog, writeInDialog } from '../lib/overlays'
import { useSubmit } from '../lib/useSubmit'
import { CopyCommand } from './CopyCommand'
import { Dialog } from './Dialog'
import { Failure } from './Failure'

type Props = {
  title: string
  verb: string
  /** Names the button that closes the dialog, where "Cancel" could be taken for the change itself. */
  dismiss?: string
  danger?: boolean
  command?: string
  action: () => Promise<unknown>
  children: ComponentChildren
}

/** Asks before a change. The dialog stays open and shows the error if the change fails. */
export function Confirm({ title, verb, dismiss, danger, command, action, children }: Props) {
  const { submit, busy, error } = useSubmit(async () => {
    const { stillOpen } = await writeInDialog(action)
    if (stillOpen) closeDialog()
    announce(t('Done: {change}', { change: title }))
  })
  return (
    <Dialog title={title} mayClose={() => !busy}>
      <form class="stack" onSubmit={submit}>
        {children}
        <Failure error={error} />
        <div class="buttons">
          <CopyCommand command={command} />
          <button type="button" autofocus={danger} aria-disabled={busy} onClick={busy ? undefined : closeDialog}>
            {dismiss ?? t('Cancel')}
          </button>
          <button class={danger ? 'primary danger' : 'primary'} aria-disabled={busy}>
            {verb}
          </button>
        </div>
      </form>
    </Dialog>
  )
}
