// Package v3lockpb, which may change in any release, serves etcd's lock service as JSON over HTTP.
package v3lockpb
