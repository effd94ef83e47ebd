import { useLayoutEffect, useState } from 'preact/hooks'
import { listServices, nameOf } from '../api/registry'
import { t } from '../lib/i18n'
import { closeDialog } from '../lib/overlays'
import { useLoad } from '../lib/useLoad'
import { Dialog } from '../parts/Dialog'
import { Icon } from '../parts/Icon'
import { type Command, commandsFor } from './commands'

export function Palette() {
  const [{ typed, at }, setState] = useState({ typed: '', at: 0 })
  // A user who may not list services still gets the other commands.
  const services = useLoad(async (signal) => (await listServices(undefined, signal)).map(nameOf), [])
  const commands = commandsFor(typed, services.data ?? [])
  const chosen = Math.min(at, commands.length - 1)
  useLayoutEffect(() => void document.getElementById(`command-${chosen}`)?.scrollIntoView({ block: 'nearest' }), [chosen])

  function run(command: Command) {
    closeDialog()
    queueMicrotask(command.run) // after the dialog has returned the focus
  }

  function onKey(event: KeyboardEvent) {
    const step = { ArrowDown: 1, ArrowUp: commands.length - 1 }[event.key]
    if (event.isComposing || (!step && event.key !== 'Enter')) return
    event.preventDefault()
    if (step) setState({ typed, at: (chosen + step) % commands.length })
    else run(commands[chosen])
  }

  return (
    <Dialog title={t('Command palette')} kind="palette">
      <input
        type="text"
        role="combobox"
        aria-label={t('Page, service, key or command')}
        placeholder={t('Page, service, key or command')}
        aria-expanded
        aria-controls="commands"
        aria-activedescendant={`command-${chosen}`}
        spellcheck={false}
        value={typed}
        onInput={(event) => setState({ typed: event.currentTarget.value, at: 0 })}
        onKeyDown={onKey}
      />
      <ul id="commands" role="listbox" aria-label={t('Command palette')} aria-busy={services.busy}>
        {commands.map((command, i) => (
          <li id={`command-${i}`} role="option" aria-selected={i === chosen} onClick={() => run(command)}>
            <Icon name={command.icon} />
            {command.title}
            {command.keys && <kbd>{command.keys}</kbd>}
          </li>
        ))}
      </ul>
    </Dialog>
  )
}
