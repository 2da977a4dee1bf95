"""Every command, as NOUN.py or NOUN_VERB.py. main.py lists the nouns and imports them on demand.

resource.py builds the verbs that all kinds of resources share, such as `setting get`.
"""
