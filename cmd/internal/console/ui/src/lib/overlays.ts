// What lies over the page: one dialog and one short message.
import { signal } from '@preact/signals'
import type { ComponentChild } from 'preact'
import { t } from './i18n'

export const dialog = signal<ComponentChild>()
export const openDialog = (content: ComponentChild) => void (dialog.value = content)
export const closeDialog = () => openDialog(undefined)

const writers = new Set<ComponentChild>()

/** Whether the open dialog waits for a write. Closing the dialog would not stop the write, so the user may not close it. */
export const isWriting = () => writers.has(dialog.value)

/** Runs a write for the open dialog. Returns the result, and whether that dialog is still the open one. */
export async function writeInDialog<T>(write: () => Promise<T>) {
  const own = dialog.value
  writers.add(own)
  try {
    const result = await write()
    return { result, stillOpen: dialog.value === own }
  } finally {
    writers.delete(own)
  }
}

export const toast = signal('')
let timer: number | undefined

export function announce(text: string) {
  toast.value = text
  clearTimeout(timer)
  timer = setTimeout(() => (toast.value = ''), 5000)
}

export async function copy(text: string) {
  try {
    await navigator.clipboard.writeText(text)
    return true
  } catch {
    // Browsers have no clipboard for pages that come by plain HTTP from another host.
    prompt(t('Copy this command:'), text)
    return false
  }
}
