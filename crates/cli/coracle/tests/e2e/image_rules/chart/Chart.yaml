apiVersion: v2
name: widgets
description: Has the features of popular charts that are hard to install without running their images.
version: 1.0.0
