module coracle.dev/dial

go 1.27
