import type { ComponentChildren } from 'preact'
import { useLayoutEffect, useRef, useState } from 'preact/hooks'
import { applyJob, commandOf, including, type Job, type Outcome, type Preview, previewJob, reverseOf, totalOf } from '../../api/folder'
import { t } from '../../lib/i18n'
import { closeDialog, isWriting, writeInDialog } from '../../lib/overlays'
import type { Key } from '../../lib/text'
import { useSubmit } from '../../lib/useSubmit'
import { CopyCommand } from '../../parts/CopyCommand'
import { Dialog } from '../../parts/Dialog'
import { Failure } from '../../parts/Failure'
import { FolderOutcome } from './FolderOutcome'
import { FolderPreview } from './FolderPreview'

type Props = {
  kind: Job['kind']
  folder: Key
  /** Returns the job that the fields describe. */
  getJob: () => Promise<Job>
  /** The fields of the first step. */
  children: ComponentChildren
}

/** Leads through an undo or an import in three steps: the fields, the preview, and the outcome. The outcome can lead to a new preview. */
export function FolderDialog({ kind, folder, getJob, children }: Props) {
  const [review, setReview] = useState<{ job: Job; preview: Preview; earlier?: Outcome }>()
  const [result, setResult] = useState<{ job: Job; outcome: Outcome }>()

  /** If the job has run in part, earlier is the outcome of that run. Reversing must cover it too. */
  async function showPreview(job: Job, earlier?: Outcome) {
    const preview = await previewJob(job)
    // An age such as 10m would mean another revision in a later request.
    setReview({ job: job.kind === 'undo' ? { ...job, to: String(preview.to) } : job, preview, earlier })
  }

  const { submit, attempt, busy, error } = useSubmit(async () => {
    if (!review) return showPreview(await getJob())
    const { result: outcome } = await writeInDialog(() => applyJob(review.job, review.preview))
    setResult({ job: review.job, outcome: including(review.earlier, outcome) })
    setReview(undefined)
  })

  // A new step takes the focus off the buttons, so that a second Enter confirms nothing.
  const form = useRef<HTMLFormElement>(null)
  useLayoutEffect(() => (form.current!.querySelector<HTMLElement>('input:enabled') ?? form.current!).focus(), [review, result])

  const button = (label: string, step: () => unknown, look?: string) => (
    <button type="button" class={look} aria-disabled={busy} onClick={() => attempt(step)}>
      {label}
    </button>
  )
  const confirm = (label: string, look: string) => (
    <button class={look} aria-disabled={busy}>
      {label}
    </button>
  )

  function renderStep() {
    if (review) {
      const { job, preview } = review
      return (
        <>
          <FolderPreview folder={folder} preview={preview} until={job.kind === 'undo' ? job.until : undefined} />
          <Failure error={error} />
          <div class="buttons">
            <CopyCommand command={commandOf(job)} />
            {button(t('Back'), () => setReview(undefined))}
            {totalOf(preview) === 0 || preview.refusal
              ? button(t('Close'), closeDialog)
              : confirm(busy ? t('Applying…') : t('Apply changes'), preview.deleted ? 'primary danger' : 'primary')}
          </div>
        </>
      )
    }
    if (result) {
      const { job, outcome } = result
      return (
        <>
          <FolderOutcome folder={folder} outcome={outcome} />
          <Failure error={error} />
          <div class="buttons">
            {outcome.reverse_revision > 0 && button(t('Reverse these changes'), () => showPreview(reverseOf(folder, outcome)))}
            {outcome.stopped && button(t('Preview again'), () => showPreview(job, outcome))}
            {button(t('Close'), closeDialog, 'primary')}
          </div>
        </>
      )
    }
    return (
      <>
        <Failure error={error} />
        <div class="buttons">
          <button type="button" onClick={closeDialog}>
            {t('Cancel')}
          </button>
          {confirm(t('Preview'), 'primary')}
        </div>
      </>
    )
  }

  const pastFields = Boolean(review ?? result)
  const shown = (review ?? result)?.job.kind ?? kind
  const title = shown === 'undo' ? t('Undo changes in {folder}', { folder }) : t('Import into {folder}', { folder })
  return (
    <Dialog title={title} kind="wide" mayClose={() => !isWriting()}>
      <form ref={form} class="stack folder-step" tabIndex={-1} aria-busy={busy} onSubmit={submit}>
        {/* The fields stay in the page, because a file input cannot be given its file again. */}
        <fieldset class="stack" hidden={pastFields} disabled={pastFields}>
          {children}
        </fieldset>
        {renderStep()}
      </form>
    </Dialog>
  )
}
