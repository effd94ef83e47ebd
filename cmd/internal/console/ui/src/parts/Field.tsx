import type { Signal } from '@preact/signals'

type Props = { label: string; value: Signal<string>; type?: 'password'; optional?: boolean; example?: string; autocomplete?: string }

export function Field({ label, value, type, optional, example, autocomplete = 'off' }: Props) {
  return (
    <label class="field">
      {label}
      <input
        {...(type ? { type } : { type: 'text' })}
        required={!optional}
        placeholder={example}
        autocomplete={autocomplete}
        autocapitalize="off"
        spellcheck={false}
        value={value.value}
        onInput={(event) => (value.value = event.currentTarget.value)}
      />
    </label>
  )
}
