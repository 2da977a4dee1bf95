"""Extensions: the embedding service's own replicated tables."""
