// Package join is the protocol between "migratectl join" and a coordinator's token port.
//
//  1. The host downloads the CA certificate without trusting the server, and compares
//     its hash with the one in the join token.
//  2. It reconnects and verifies that the server is a coordinator of that CA.
//  3. It sends the token and a certificate request for each of its keys.
//
// The token is never sent to an unverified server, and private keys are never sent at all.
// Errors are plain text; status 503 means that the request can be repeated.
package join
