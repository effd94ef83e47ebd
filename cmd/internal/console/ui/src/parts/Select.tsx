import type { Signal } from '@preact/signals'

type Props<T> = { label: string; value: Signal<T>; options: [value: NoInfer<T>, label: string][] }

export function Select<T extends string>({ label, value, options }: Props<T>) {
  return (
    <label class="field">
      <span>{label}</span>
      <select value={value.value} onChange={(event) => (value.value = event.currentTarget.value as T)}>
        {options.map(([option, text]) => (
          <option value={option}>{text}</option>
        ))}
      </select>
    </label>
  )
}
