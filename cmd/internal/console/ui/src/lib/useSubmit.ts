import { useSignal } from '@preact/signals'

/** Runs a form's action, one at a time, and keeps its error. */
export function useSubmit(action: () => unknown) {
  const busy = useSignal(false)
  const error = useSignal<Error>()

  async function attempt(step: () => unknown) {
    if (busy.value) return
    busy.value = true
    error.value = undefined
    try {
      await step()
    } catch (failure) {
      error.value = failure as Error
    }
    busy.value = false
  }

  function submit(event: Event) {
    event.preventDefault()
    void attempt(action)
  }

  return { submit, attempt, busy: busy.value, error: error.value }
}
