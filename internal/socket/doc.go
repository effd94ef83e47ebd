// Package socket makes mostly idle connections cheap: [Buffered] in memory, and [Direct] in wake-ups.
package socket
