// Package services follows services from their registration to DNS and the HTTP API.
package services
