/** The arrow keys in the tree. Right opens a folder, and then moves on to what is shown beside the tree. */
export function moveInTree(event: KeyboardEvent) {
  const rows = [...(event.currentTarget as Element).querySelectorAll<HTMLElement>('.node')]
  const row = event.target as HTMLElement
  const at = rows.indexOf(row)
  const parent = row.closest('ul')?.closest('li')?.querySelector<HTMLElement>('.node')
  const move = {
    ArrowDown: () => rows[at + 1]?.focus(),
    ArrowUp: () => rows[at - 1]?.focus(),
    Home: () => rows[0].focus(),
    End: () => rows.at(-1)!.focus(),
    ArrowLeft: () => (row.ariaExpanded === 'true' ? row.click() : parent?.focus()),
    ArrowRight: () => {
      if (row.ariaExpanded !== 'false') document.getElementById('selection')!.focus()
      if (row.ariaExpanded !== 'true') row.click()
    },
  }[event.key]
  if (!move || at < 0 || event.altKey || event.metaKey) return
  event.preventDefault()
  move()
}
