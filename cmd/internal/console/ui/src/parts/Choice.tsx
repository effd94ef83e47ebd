type Props<T> = { label: string; value: T; options: [value: T, label: string][]; onChange: (value: T) => void }

/** A row of buttons of which one is pressed. */
export function Choice<T extends string>({ label, value, options, onChange }: Props<T>) {
  return (
    <div class="choice" role="group" aria-label={label}>
      {options.map(([option, text]) => (
        <button key={option} type="button" aria-pressed={option === value} onClick={() => onChange(option)}>
          {text}
        </button>
      ))}
    </div>
  )
}
