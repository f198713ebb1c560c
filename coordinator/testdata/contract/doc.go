// Package contract asks a coordinator for everything by a client that is generated from the OpenAPI document which it serves. It knows
// nothing else of the project. TestContract in ../../contract_test.go copies it, generates client/ there, and runs its test.
//
// To have the client here, for an editor or for go mod tidy:
//
//	curl --unix-socket /run/pagurus/agent.sock http://pagurus/openapi.json > openapi.json && go generate
package contract

//go:generate go tool oapi-codegen -generate types,client,skip-prune -package client -o client/client.go openapi.json
