// Package security tests TLS, users, roles, tokens, CAs and what a member exposes to the network.
package security
