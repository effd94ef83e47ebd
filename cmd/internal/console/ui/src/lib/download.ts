/** Saves data as an attachment of a type that no browser renders. */
export function download(name: string, data: BlobPart) {
  const anchor = document.createElement('a')
  anchor.href = URL.createObjectURL(new Blob([data], { type: 'application/octet-stream' }))
  anchor.download = name
  anchor.click()
  URL.revokeObjectURL(anchor.href)
}
