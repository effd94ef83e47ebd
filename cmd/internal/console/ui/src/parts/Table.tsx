import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import { t } from '../lib/i18n'
import { Pager } from './Pager'

export type Column<T> = { title: string; cell: (row: T) => ComponentChildren; kind?: 'number' | 'actions' | 'mono' }
type Props<T> = {
  label: string
  rows: T[]
  id: (row: T) => string | number
  columns: (Column<T> | false)[]
  empty?: ComponentChildren
  perPage?: number
}

export const pageSize = 50

/** A table that renders one page of its rows, however many there are. */
export function Table<T>({ label, rows, id, columns, empty, perPage = pageSize }: Props<T>) {
  const [wanted, setStart] = useState(0)
  if (rows.length === 0) return <>{empty}</>
  const start = wanted < rows.length ? wanted : 0
  const end = Math.min(start + perPage, rows.length)
  const shown = columns.filter((column) => column !== false)
  return (
    <>
      <div class="scroll" role="group" aria-label={label} tabIndex={0}>
        <table>
          <thead>
            <tr>
              {shown.map(({ title, kind }) => (
                <th scope="col" class={kind}>
                  {title}
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {rows.slice(start, end).map((row) => (
              <tr key={id(row)}>
                {shown.map(({ title, cell, kind }) => (
                  <td class={kind} data-title={title}>
                    {cell(row)}
                  </td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      <Pager previous={start > 0 && (() => setStart(start - perPage))} next={end < rows.length && (() => setStart(end))}>
        {t('{first}–{last} of {all}', { first: start + 1, last: end, all: rows.length })}
      </Pager>
    </>
  )
}
