# The echo model of Boat's manual. It returns the bytes that it received: Hello becomes b'Hello'.
def predict(batch: list[str]) -> list[str]:
    return [str(text.encode()) for text in batch]
