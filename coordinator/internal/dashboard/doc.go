// Package dashboard embeds and serves the web dashboard.
//
// The files in static are served as they are, so building needs no Node.js.
// They are ES modules with JSDoc types and use only the public HTTP API.
// static/lib holds copies of Preact and Chart.js; tools/dashboard updates them
// and runs the linter and the type checker.
package dashboard
