module coracle.dev/languages

go 1.27

// These files compile only inside the packages that they patch.
ignore ./overlay
