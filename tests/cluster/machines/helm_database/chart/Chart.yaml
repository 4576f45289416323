apiVersion: v2
name: database
description: PostgreSQL with its log on a second claim
version: 1.0.0
