import { t } from '../lib/i18n'

type Step = false | (() => void)

/** Its buttons keep the focus at either end of the list, which disabled ones would lose. */
export function Pager({ previous, next, children }: { previous: Step; next: Step; children?: string }) {
  if (!previous && !next) return null
  return (
    <div class="pager">
      <span class="muted">{children}</span>
      <button aria-disabled={!previous} onClick={previous || undefined}>
        {t('Previous')}
      </button>
      <button aria-disabled={!next} onClick={next || undefined}>
        {t('Next')}
      </button>
    </div>
  )
}
