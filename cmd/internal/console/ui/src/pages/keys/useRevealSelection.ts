import { useEffect } from 'preact/hooks'

/** Scrolls to the chosen key's card if it is below the tree, and keeps it in view until both have loaded. */
export function useRevealSelection(key?: string) {
  useEffect(() => {
    const selection = document.getElementById('selection')
    const browser = selection?.parentElement
    if (!key || !selection || !browser || selection.offsetLeft > browser.offsetLeft) return
    const reveal = () => {
      selection.scrollIntoView()
      if (!document.querySelector('main [aria-busy=true]')) observer.disconnect()
    }
    const observer = new MutationObserver(reveal)
    observer.observe(browser, { subtree: true, childList: true, attributeFilter: ['aria-busy'] })
    reveal()
    return () => observer.disconnect()
  }, [key])
}
